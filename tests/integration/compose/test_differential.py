"""Runs the same stacks under the real Docker Compose and under stackd, and compares what their programs observe."""

from __future__ import annotations

import json
import os
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress

import pytest

from tests.integration.compose.cases import CASES, DIFFERENCES, FILES, SCRIPT
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import poll_until
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net", "docker", "busybox", "docker-compose")

RESTART_SECONDS = 7
"""Time after which a program that is wrongly restarted would have said so."""

SAMPLE = ["image-volume", "missing-folder", "started"]
ON_THREE_NODES = [*SAMPLE, "anonymous-volume", "bridge", "shared-volume", "read-only-folder", "dotted-name", "own-name"]


def write_project(root, name: str, version: int) -> str:
    """Write a case's files, in which `version` changes every service. Return the path of the Compose file."""
    folder, out = root / name, root / f"{name}.out"
    out.mkdir(parents=True, exist_ok=True)
    out.chmod(0o777)
    services = {
        key: {"image": "plain", "stop_grace_period": "20s"}
        | {setting: value for setting, value in one.items() if setting != "script"}
        | {
            "command": ["sh", "-c", (SCRIPT + one["script"]).replace("$", "$$")],
            "environment": {"NAME": key, "V": str(version), **one.get("environment", {})},
            "volumes": [f"{out}:/out", *one.get("volumes", ())],
        }
        for key, one in CASES[name]["services"].items()
    }
    for path, text in {**FILES, "compose.yaml": json.dumps(CASES[name] | {"services": services}, indent=1)}.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)
    return str(folder / "compose.yaml")


def observe(root, names, deploy, remove, pause: float):
    """Start the stacks, change them, and remove and start them again. Return the lines of each case, by service."""

    def lines(name):
        return {path.name: path.read_text().splitlines() for path in (root / f"{name}.out").glob("[a-z]*")}

    for version in (1, 2, 3):
        files = [write_project(root, name, version) for name in names]
        if version == 3:
            remove(files)
        deploy(files)
        with suppress(AssertionError):  # the comparison shows what is missing
            poll_until(lambda end=f"{version} end": all(end in str(lines(name)) for name in names), "all end", 90, str)
        time.sleep(pause)
    return {name: lines(name) for name in names}


def engine_on(host, started: ExitStack):
    engine = started.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}", firewall=True))
    engine.import_image("plain", busybox_archive())
    container = engine.docker("create", "plain", "true").strip()
    engine.docker("commit", "--change", "VOLUME /declared", container, "with-volume")
    return engine


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("names", "nodes", "pause"),
    [
        pytest.param(SAMPLE, 1, 0, id="sample"),
        *(pytest.param(list(CASES)[part::2], 1, RESTART_SECONDS, id=f"half-{part}", marks=pytest.mark.long) for part in (0, 1)),
        pytest.param(ON_THREE_NODES, 3, RESTART_SECONDS, id="three-nodes", marks=pytest.mark.long),
    ],
)
def test_programs_observe_the_same_as_under_compose(names, nodes: int, pause: float, tmp_path) -> None:
    with ExitStack() as started:
        network, (host,) = started.enter_context(network_of_hosts(nodes)), started.enter_context(network_of_hosts(1)).hosts
        theirs, *engines = (engine_on(one, started) for one in (host, *network.hosts))
        cluster = started.enter_context(cluster_of(nodes, engines=engines, network=network))
        cluster.form(1)
        pool = started.enter_context(ThreadPoolExecutor(4))

        def compose(*command):
            environment = {**os.environ, "DOCKER_HOST": theirs.url}

            def run(file):
                done = subprocess.run(
                    ["docker-compose", "-f", file, *command], env=environment, capture_output=True, check=False
                )
                assert done.returncode == 0, done.stderr

            return lambda files: list(pool.map(run, files))

        def apply(files):
            done = cluster[0].cli("apply", "--dialect=compose", "--resolve-image=never", "-d", *(f"-f{one}" for one in files))
            assert done.code == 0, done.err

        def remove(_files):
            assert cluster[0].cli("stack", "rm", "--yes", *names).code == 0
            cluster.eventually(lambda: not cluster[0].cli("service", "ls", "-o", "name").out.strip(), "the services are gone")

        expecting = pool.submit(observe, tmp_path / "compose", names, compose("up", "-d"), compose("down"), pause)
        found, expected = observe(tmp_path / "stackd", names, apply, remove, pause), expecting.result()
        assert all("3 end" in str(one) and "unreachable" not in str(one) for one in expected.values()), expected
        different = {name: (expected[name], found[name]) for name in names if found[name] != expected[name]}
        assert different.keys() == DIFFERENCES.intersection(names), f"{different}\n{cluster[0].cli('status').out}"
