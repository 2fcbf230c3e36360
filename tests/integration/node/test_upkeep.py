"""On both executors, a real node frees a full disk, and gives the right hints for its disk and its credential helper."""

import json
import shutil
import socket
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import running_node
from tests.support.images.archives import busybox_image, docker_archive
from tests.support.servers.registry import FakeRegistry

pytestmark = [pytest.mark.needs("root", "net", "docker"), pytest.mark.long, pytest.mark.timeout(400)]


@pytest.fixture
def disk(monkeypatch):
    """A file system of 200 MiB that holds all temporary directories, and so the node and its Docker Engine."""
    with tempfile.TemporaryDirectory() as path:
        subprocess.run(["mount", "-t", "tmpfs", "-o", "size=200m", "tmpfs", path], check=True)
        monkeypatch.setattr(tempfile, "tempdir", path)
        monkeypatch.setenv("DOCKER_CONFIG", path)
        yield Path(path)
        subprocess.run(["umount", "--lazy", path], check=True)


@pytest.fixture(params=["process", "docker"])
def node(request, disk):
    with ExitStack() as stack:
        engine = stack.enter_context(private_dockerd()) if request.param == "docker" else None
        node = stack.enter_context(running_node(request.param, engine))
        node.load_image(busybox_image(form=docker_archive, name="app:1"))
        yield node


def deploy(node, script, **keys):
    app = {"image": "app:1", "command": ["sh", "-c", script], "init": True, "deploy": {"restart_policy": {"condition": "none"}}}
    node.write("shop.yaml", json.dumps({"x-stackd": {"executor": "container"}, "services": {"app": app | keys}}))


def wait_for_space(node, disk):
    node.eventually(lambda: shutil.disk_usage(disk).free > 100 << 20, "the disk has space again")


def test_ended_task_loses_its_layer_but_keeps_its_log_and_its_anonymous_volume(node, disk):
    size = shutil.disk_usage(disk).free - (7 << 20)
    deploy(node, f"echo last words | tee /run/precious; head -c {size} /dev/zero >/big; exit 1", volumes=["/run"])
    node.eventually(lambda: [one for one in node.history("shop_app") if one.state == "failed"], "the task has failed")
    wait_for_space(node, disk)
    for name in ("shop_app", node.history("shop_app")[0].id):
        assert node.cli("service", "logs", name).out.count("last words") == 1
    node.stop()
    node.start()
    assert list(disk.rglob("precious"))
    node.cli("stop", "shop")
    node.eventually(lambda: not list(disk.rglob("precious")), "the anonymous volume has gone with its task")


def test_status_names_the_service_that_has_filled_the_disk_and_its_hint_frees_the_space(node, disk):
    script = "sleep 8; mkdir /uploads; cat /dev/zero >/uploads/big; exec sleep 999"
    room_for_edit = disk / "room"  # a user's files are on another disk
    room_for_edit.write_bytes(bytes(64 << 10))
    deploy(node, script)
    (problem,) = node.eventually(
        lambda: [one for one in node.status().problems if one.kind == "disk" and "shop_app" in one.why], "the service is named"
    )
    assert "may be the only copy" in problem.next
    key, stop, start = problem.other_steps[-1].split("`")[1::2]
    assert key == "x-stackd.volumes.disposable"
    room_for_edit.unlink()
    deploy(node, script, **{"x-stackd": {"volumes": {"disposable": ["/uploads"]}}})
    assert node.cli("sync").code == 0
    assert node.cli(*stop.split()[1:]).code == 0
    wait_for_space(node, disk)
    assert node.cli(*start.split()[1:], "--detach").code == 0


def test_denied_pull_after_a_failed_credential_helper_advises_its_repair(node, disk):
    (disk / "config.json").write_text('{"credsStore": "absent"}')
    with FakeRegistry("ann:s3cret").serving() as address:
        deploy(node, "true", image=f"{address}/shop/web:1")

        def places():
            return {one.next.rpartition(" on ")[2] for one in node.status().problems if "credential helper" in one.next}

        node.eventually(lambda: socket.gethostname() in places(), "the hint names the helper on the node")
