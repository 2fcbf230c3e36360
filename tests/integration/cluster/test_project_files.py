"""`stackd apply` of a Compose project on three managers, from one that isn't the leader."""

from __future__ import annotations

import pytest

from tests.support.builders.sources import write
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image

pytestmark = pytest.mark.needs("root", "net", "busybox")

STACK = """
x-stackd: {dialect: compose, executor: container}
x-task: &task {image: "box:1", hostname: "{{.Node.Hostname}}", command: sleep 9999, stop_grace_period: 0s}
services:
  db: {<<: *task, volumes: ["./data:/data", "./data/state:/state"]}
  web: {<<: *task, volumes: ["./conf:/conf:ro", "./motd:/motd:ro"], depends_on: [db]}
"""


def test_project_starts_beside_its_folder_and_its_uploads_follow_a_drain(tmp_path):
    project = tmp_path / "shop"
    write(project, {"compose.yaml": STACK, "conf/site": "one ", "motd": "two ", "data/state": ""})
    with cluster_of(3) as cluster:
        cluster.form(3)
        for node in cluster.nodes:
            node.load_image(busybox_image(name="box:1"))
        here = cluster.nodes[2]

        def seen():
            return here.cli("exec", "shop_web", "sh", "-c", "cat /conf/site /motd; busybox hostname").out.strip()

        here.cli("cluster", "update", "--allow-add", str(project / "data"))
        assert (done := here.cli("apply", "-f", str(project), "--timeout", "45s")).code == 0, done.err
        assert "No changes" in here.cli("apply", "-f", str(project)).err
        write(project, {"conf/site": "edited "})
        assert seen() == "one two node3"

        drain = here.cli("node", "update", "--availability", "drain", "--yes", "node3")
        assert f"copy the folder and run `stackd volume abandon {project}/data " in drain.err
        assert (list(here.running_tasks("shop_db")), "data/state" in here.cli("volume", "ls").out) == ([], False)
        assert here.cli("volume", "abandon", f"{project}/data", "--to", "node1").code == 0
        assert (done := here.cli("apply", "-f", str(project), "--timeout", "45s")).code == 0, done.err
        assert seen() in ("edited two node1", "edited two node2")
