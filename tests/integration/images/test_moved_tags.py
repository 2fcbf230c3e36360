"""A tag moves in a real registry, and Docker runs the new image only for the services that have no data."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.node import RunningNode, free_port, running_node
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "docker", "busybox", "registry")

SERVICE = {"command": ["sleep", "3600"], "stop_signal": "SIGKILL", "deploy": {"update_config": {"monitor": "100ms"}}}
JOB = {"command": ["sh", "-c", "true"], "deploy": {"mode": "replicated-job"}}


@pytest.fixture(autouse=True)
def resolves_tags(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("STACKD_RESOLVE_IMAGE")


@contextmanager
def open_registry(folder: Path) -> Iterator[str]:
    """Run Debian's docker-registry on loopback without TLS, and yield its address."""
    address = f"127.0.0.1:{free_port()}"
    settings = {"version": 0.1, "storage": {"filesystem": {"rootdirectory": str(folder / "data")}}, "http": {"addr": address}}
    (folder / "registry.yml").write_text(json.dumps(settings))
    log = folder / "registry.log"
    with log.open("wb") as output:
        process = subprocess.Popen(["docker-registry", "serve", folder / "registry.yml"], stdout=output, stderr=output)
    try:
        wait_until(lambda: "listening on" in log.read_text(), 20, "the registry doesn't listen")
        yield address
    finally:
        process.terminate()
        process.wait(10)


def publish(engine: PrivateDockerd, image: str, version: int, *changes: str) -> None:
    """Push a new version under a tag, as if from another machine."""
    engine.import_image(image, busybox_archive(), f"ENV VERSION={version}", *changes)
    engine.docker("push", image)
    engine.docker("rmi", image)


def versions(node: RunningNode, engine: PrivateDockerd) -> dict[str, int]:
    """Return the version of the image in each service's newest container, whether or not that has ended."""
    found = {}
    for container in reversed(engine.docker("ps", "--all", "--quiet").split()):
        inspected = engine.inspect(container)
        name = next(name for name in node.services() if inspected["Name"].startswith(f"/{name}."))
        found[name] = next(int(entry[8:]) for entry in inspected["Config"]["Env"] if entry.startswith("VERSION="))
    return found


def test_apply_follows_a_moved_tag_except_for_data_and_what_shares_its_tag(tmp_path: Path) -> None:
    with open_registry(tmp_path) as registry, private_dockerd() as engine, running_node("docker", engine) as node:

        def release(version: int) -> None:
            publish(engine, f"{registry}/site", version)
            publish(engine, f"{registry}/app", version, "ENV APP=1")
            publish(engine, f"{registry}/store", version, "VOLUME /store")

        def apply(*options: str) -> str:
            result = node.cli("apply", "-f", tmp_path / "shop.yaml", *options)
            assert result.code == 0, result
            return " ".join(result.err.split())

        services = {
            "site": SERVICE | {"image": f"{registry}/site", "volumes": ["uploads:/srv/uploads"]},
            "store": SERVICE | {"image": f"{registry}/store"},
            "migrate": JOB | {"image": f"{registry}/app"},
            "worker": SERVICE | {"image": f"{registry}/app", "volumes": ["queue:/queue"]},
        }
        stack = {"name": "shop", "version": "3.8", "services": services, "volumes": {"uploads": {}, "queue": {}}}
        (tmp_path / "shop.yaml").write_text(json.dumps(stack))
        release(1)
        apply()
        assert "No changes" in apply()

        release(2)
        said = apply()
        assert versions(node, engine) == {"shop_site": 2, "shop_store": 1, "shop_migrate": 1, "shop_worker": 1}
        assert "not deployed to shop_migrate, shop_worker: shop_worker keeps data in /queue" in said
        assert "not deployed to shop_store: shop_store keeps data in /store" in said

        assert "add `--resolve-image always`" in said
        apply("--resolve-image", "always")
        assert set(versions(node, engine).values()) == {2}
