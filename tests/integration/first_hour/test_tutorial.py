"""The commands of docs/getting-started/tutorial.md work as they are printed, with a real daemon and real servers.

The host is a network namespace without systemd or access to a registry, which makes three differences:

- The test starts the daemon instead of installing it. `tests/vm` covers the package.
- The images of Docker Hub are built from Debian's packages, and pushed to the new cluster.
- The `docker` command is a script that hands out such an image with the shop's code. Tasks run on a real Docker Engine.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import STACKD
from tests.support.images import applications
from tests.support.images.archives import entry, layer
from tests.support.transcripts import Shell, Step, steps

pytestmark = [
    pytest.mark.long,
    pytest.mark.needs("root", "net", "docker", "git", "haproxy", "restic", "postgres", "applications"),
    pytest.mark.timeout(2400),
]

CHECKOUT = Path(__file__).parents[3]
PAGE = CHECKOUT / "docs/getting-started/tutorial.md"
SECONDS = 600.0
SETTLE_SECONDS = 60.0
"""How long a response may take to show what happens in the background, such as a shipped order or a new certificate."""

DOCKER = """#!/bin/sh
case "$*" in
  "build -t shop:1 shop") test -f shop/Dockerfile ;;
  "save shop:1") cat ~/shop.tar ;;
  *) echo "the test has no stand-in for docker $*" >&2; exit 1 ;;
esac
"""


class Reader:
    """A person who follows the tutorial on a host where stackd is installed."""

    def __init__(self, home: Path) -> None:
        self.home = home
        (home / "stackd").symlink_to(CHECKOUT)
        (home / "bin").mkdir()
        (home / "bin/docker").write_text(DOCKER)
        (home / "bin/docker").chmod(0o755)
        code = layer(entry("app/shop.py", (CHECKOUT / "examples/stacks/shop/shop.py").read_bytes(), mode=0o644))
        (home / "shop.tar").write_bytes(applications.gunicorn_image("shop:1", code))

    @contextmanager
    def on_a_new_host(self) -> Iterator[None]:
        """Provide a host that runs Docker Engine and an idle daemon after the installation. Only `home` outlives it."""
        path = os.pathsep.join([str(self.home / "bin"), str(Path(STACKD[0]).parent), os.environ["PATH"]])
        with (
            network_of_hosts(1) as network,
            private_dockerd(namespace=network.hosts[0].namespace, hostname="node1", firewall=True) as engine,
            cluster_of(1, engines=[engine], network=network) as cluster,
        ):
            self.node = node = cluster[0]
            self.shell = Shell(self.home, node.where, {"PATH": path, "LANG": "C.UTF-8", "STACKD_DATA_DIR": str(node.data)})
            self.follow(Step("", (f"export STACKD_DATA_DIR={node.data}", "if test -d ~/ops; then cd ~/ops; fi"), None))
            yield

    def follow(self, step: Step) -> str:
        """Run a step, check its result and return its output. A step that only reads pages is repeated until it matches."""
        only_reads = all(command.startswith("curl") and "POST" not in command for command in step.commands)
        deadline = time.monotonic() + (SETTLE_SECONDS if only_reads else 0)
        while not step.matches(done := self.shell.run(step, SECONDS)):
            assert time.monotonic() < deadline, f"{step}\nexit code {done.returncode}\n{done.stdout}\n{self.node.report()}"
            time.sleep(0.5)
        if "stackd cluster init" in step.commands:
            self._push_public_images()
        return done.stdout

    def _push_public_images(self) -> None:
        for image in (applications.postgres_image, applications.redis_image, applications.nginx_image):
            (self.home / "image.tar").write_bytes(image())
            done = self.node.cli("image", "push", "--file", self.home / "image.tar", seconds=SECONDS)
            assert done.code == 0, done.err


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Reader]:
    reader = Reader(tmp_path)
    with reader.on_a_new_host():
        yield reader


def test_tutorial_commands_work_as_printed(tmp_path: Path) -> None:
    reader, printed = Reader(tmp_path), list(steps(PAGE))
    loss = [step.section for step in printed].index("Rebuild on a new host")
    assert loss > 25
    for part in (printed[:loss], printed[loss:]):
        with reader.on_a_new_host():
            for step in part:
                print(f"--- {step.section}", *step.commands, reader.follow(step), sep="\n")
            reader.node.eventually(lambda: reader.node.status().health == "healthy", "the tutorial leaves a healthy cluster")
