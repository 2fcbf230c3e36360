"""The host policy limits a deployer's bind mounts, whether given by path, symlink or template, on both executors."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.cluster import Cluster, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import STACKD, WAIT_SECONDS
from tests.support.images.archives import busybox_image
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.needs("root", "net", "docker")

IMAGE = "python:3-alpine"


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Start a manager with the Docker executor and a worker with the process executor."""
    with private_dockerd(hostname="node1") as engine:
        engine.import_image(IMAGE, busybox_archive())
        with cluster_of(2, engines=(engine,)) as cluster:
            cluster.form(managers=1)
            cluster[1].load_image(busybox_image(name=IMAGE))
            yield cluster


class Deployer:
    """A remote user with the deployer role, who may bind-mount the directory `open`."""

    def __init__(self, cluster: Cluster) -> None:
        self.manager = cluster[0]
        self.open = self.manager.home / "open"
        self.open.mkdir()
        self._context = self.manager.home / "ann.json"
        for command in (
            ("cluster", "ca", "user", "ann", "--role", "deployer", "--out", self._context),
            ("cluster", "update", "--allow-add", self.open),
        ):
            assert self.manager.cli(*command).code == 0

    def apply(self, name: str, source: Path | str) -> subprocess.CompletedProcess[str]:
        """Deploy a global service that bind-mounts `source`."""
        file = self.manager.home / f"{name}.yaml"
        file.write_text(f"""\
services:
  job:
    image: {IMAGE}
    command: [sleep, "1000"]
    volumes:
      - {{type: bind, source: "{source}", target: /there}}
    deploy:
      mode: global
      labels: {{where: ../data}}
      restart_policy: {{condition: none}}
    stop_grace_period: 0s
""")
        command = [*self.manager.host_of.enter, *STACKD, "apply", "-f", str(file), "--context", str(self._context)]
        return subprocess.run(command, capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)

    def rejected_everywhere(self, name: str) -> dict[str, str]:
        """Return the rejection error of a service's task by node, or {} until both nodes have rejected theirs."""
        tasks = self.manager.cli("service", "ps", f"{name}_job", "-o", "json").json()["items"]
        found = {task["node"]: task["error"] for task in tasks if task["state"] == "rejected"}
        return found if found.keys() == {"node1", "node2"} else {}


def test_user_with_the_deployer_role_cannot_bind_mount_the_daemon_data_directory(cluster: Cluster) -> None:
    ann, data = Deployer(cluster), cluster[0].data
    (ann.open / "app").mkdir()
    (ann.open / "link").symlink_to(data)

    direct = ann.apply("direct", data)
    assert direct.returncode == 3
    assert (
        f"direct.yaml:6:9: error[policy.path]: direct_job bind-mounts {data}, which is not allowed for ann (deployer)"
        in direct.stderr
    )

    for name, source in (("link", ann.open / "link"), ("template", f"{ann.open}/{{{{.Service.Labels.where}}}}")):
        assert ann.apply(name, source).returncode == 5
        # The command exits at the first rejected task; the other node may not have rejected its task yet.
        rejections = cluster.eventually(lambda name=name: ann.rejected_everywhere(name), "both nodes reject it")
        assert all(f"which resolves to {data}" in error for error in rejections.values())

    allowed = ann.apply("allowed", ann.open / "app")
    assert allowed.returncode == 0, allowed.stderr
