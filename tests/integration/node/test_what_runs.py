"""Results describe what runs, also where only Docker knows it: the options of a volume, and an image's VOLUME."""

from __future__ import annotations

import json

import pytest

from tests.integration.node.conftest import IMAGE
from tests.support.hosts.node import running_node

IDLE = ["python3", "-c", "import time; time.sleep(999)"]
CRASH = ["python3", "-c", "raise SystemExit('no database')"]


def apply(node, service, rest):
    deploy = {"update_config": {"monitor": "3s"}, "restart_policy": {"delay": "100ms"}}
    web = {"image": IMAGE, "command": IDLE, "stop_signal": "SIGKILL", "deploy": deploy} | service
    (node.home / "shop.yaml").write_text(json.dumps({"services": {"web": web}} | rest))
    return node.cli("apply", "--yes", "-f", node.home / "shop.yaml")


def test_changed_options_of_a_volume_stop_a_change_and_are_reported_where_they_do_not_apply(docker_node):
    def with_size(size, name="files"):
        volume = {"name": name, "driver_opts": {"type": "tmpfs", "device": "tmpfs", "o": f"size={size}"}}
        done = apply(docker_node, {"volumes": ["files:/files"]}, {"volumes": {"files": volume}})
        return done.code, "are not applied" in docker_node.cli("status").out

    assert with_size("1m") == (0, False)
    assert with_size("2m") == (3, False)
    assert with_size("2m", name="files-2") == (0, False)
    assert docker_node.cli("stack", "rm", "--yes", "shop").code == 0
    assert with_size("2m") == (0, True), "only its node still knows the first volume"


@pytest.mark.long
@pytest.mark.parametrize(("mode", "code"), [("w", 5), ("r", 6)])
def test_first_deployment_fails_early_and_an_update_rolls_back_only_without_a_kept_volume(docker_node, engine, mode, code):
    engine.docker("commit", "--change", "VOLUME /data", engine.docker("create", IMAGE, "true").strip(), "app")
    compose = {"x-stackd": {"dialect": "compose"}}
    first = apply(docker_node, {"image": "app", "command": CRASH}, compose)
    assert (first.code, "crash 3" in first.err, "no database" in first.err) == (5, True, True), first.err
    assert apply(docker_node, {"image": "app"}, compose).code == 0
    docker_node.cli("exec", "shop_web", "python3", "-c", f"open('/data/orders', '{mode}')")
    bad = apply(docker_node, {"image": "app", "command": CRASH}, compose)
    assert (bad.code, "rollback" in bad.err) == (code, True), bad.err


@pytest.fixture
def recording_node(engine, monkeypatch):
    """Start a node that records the builds of tags. With `pull_policy: never`, it still asks no registry."""
    monkeypatch.delenv("STACKD_RESOLVE_IMAGE")
    with running_node("docker", engine) as node:
        yield node


@pytest.mark.long
@pytest.mark.needs("docker", "root", "net")
def test_service_with_data_waits_for_its_deleted_image_until_the_command_of_the_message(recording_node, engine):
    def build(version):
        container = engine.docker("create", IMAGE, "true").strip()
        image_id = engine.docker("commit", "--change", f"ENV VERSION={version}", container, "store").strip()
        engine.docker("rm", container)
        return image_id

    first = build(1)
    service = {"image": "store", "pull_policy": "never", "volumes": ["data:/data"]}
    assert apply(recording_node, service, {"volumes": {"data": {}}}).code == 0
    assert recording_node.cli("stop", "shop").code == 0
    for container in engine.docker("ps", "--all", "--quiet", "--filter", f"ancestor={first}").split():
        engine.docker("rm", "--force", container)
    build(2)
    engine.docker("rmi", "--force", first)
    recording_node.cli("start", "--detach", "shop")
    command = "stackd service update --image store shop_web"
    recording_node.eventually(lambda: command in " ".join(recording_node.cli("why", "shop_web").out.split()), "the task waits")
    assert not engine.docker("ps", "--quiet", "--filter", "ancestor=store").split()
    updated = recording_node.cli(*command.split()[1:])
    assert updated.code == 0, updated.err
    assert "2" in recording_node.cli("exec", "shop_web", "python3", "-c", "import os; print(os.environ['VERSION'])").out
