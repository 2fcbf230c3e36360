"""An upgrade keeps track of the data of running tasks, and neither moves nor stops any of them."""

import json
from tempfile import TemporaryDirectory

import pytest

from tests.released.life import run
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.node import STACKD

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.needs("root", "net", "git")]


def a_service(mount):
    writes = ["sh", "-c", "date >> /mnt/rows; exec sleep 9999"]  # an anonymous volume is kept only once it has a file
    command = {"image": "any", "command": writes, "restart": "always", "stop_grace_period": "0s"}
    return command | {"volumes": [mount], "x-stackd": {"executor": "process"}}


@pytest.mark.parametrize("order", [(0, 1), (1, 0)], ids=["manager-first", "worker-first"])
def test_upgrade_keeps_tasks_with_their_host_folders_and_anonymous_volumes(release, order, tmp_path):
    services = {
        "folder": a_service(f"{tmp_path}/db:/mnt"),
        "anonymous": a_service("/mnt"),
        "named": a_service("data:/mnt"),
    }
    file = tmp_path / "shop.yaml"
    file.write_text(json.dumps({"x-stackd": {"dialect": "compose"}, "services": services, "volumes": {"data": {}}}))

    def tasks():
        return {(one.id, one.pid, one.node) for name in services for one in manager.running_tasks(f"shop_{name}")}

    with cluster_of(2, started=False) as cluster:
        manager, worker = cluster.nodes
        manager.program = worker.program = release.program
        cluster.start()
        cluster.form(managers=1)
        run(manager, "cluster", "update", "--allow-add", "host")
        run(manager, "node", "update", "--availability", "pause", manager.name)
        run(manager, "apply", "-f", file)
        run(manager, "node", "update", "--availability", "active", manager.name)
        before = tasks()
        assert len(before) == 3

        for node in (cluster[number] for number in order):
            node.stop()
            node.program = STACKD
            node.start()
            cluster.until_ready(1)
        cluster.eventually(lambda: manager.cli("volume", "ls").out.count("current") == 3, "all data is recorded")
        run(manager, "apply", "-f", file)  # the file gains the new notes, which alone replace no task
        assert tasks() == before
        assert [one.code for one in manager.status().problems if one.code.startswith("volume.")] == []

        worker.clear()
        for name, kind in (("folder", "host folder"), ("anonymous", "anonymous volume")):
            cluster.eventually(lambda name=name, kind=kind: kind in manager.cli("why", f"shop_{name}").out, "the task waits")
        worker.start()
        cluster.eventually(lambda: len(tasks() - before) == 3, "all tasks are back")
        assert {node for _, _, node in tasks()} == {worker.name}


def test_upgrade_remembers_the_disk_of_a_folder_that_is_in_use(release, tmp_path):
    disk = tmp_path / "disk"
    disk.mkdir()
    (disk / "rows").touch()
    folder = tmp_path / "db"
    folder.symlink_to(disk)
    file = tmp_path / "shop.yaml"
    file.write_text(json.dumps({"x-stackd": {"dialect": "compose"}, "services": {"db": a_service(f"{folder}:/mnt")}}))

    with TemporaryDirectory(dir="/dev/shm") as blank_disk, cluster_of(1, started=False) as cluster:
        (node,) = cluster.nodes
        node.program = release.program
        cluster.start()
        cluster.form(managers=1)
        run(node, "cluster", "update", "--allow-add", "host")
        run(node, "apply", "-f", file)
        node.stop()
        node.program = STACKD
        node.start()
        cluster.until_ready(1)

        folder.unlink()
        folder.symlink_to(blank_disk)
        cluster.eventually(lambda: "missing" in node.cli("volume", "ls").out, "the folder's data is missing")
