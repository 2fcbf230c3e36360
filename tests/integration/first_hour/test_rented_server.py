"""A first deployment on a server as providers deliver it. `make test-current` runs this with the containerd image store."""

import pytest

from tests.support.builders.sources import write
from tests.support.hosts.laptop import laptop_with_servers
from tests.support.hosts.rented import ROOT_KEY_OPTIONS
from tests.support.images.rootfs import busybox_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "docker", "busybox", "git", "gitea", "sshd")]

STACK = """services:
  web:
    image: tool
    command: [sh, -c, "trap exit TERM; sleep 900 & wait"]
"""


def test_images_advice_for_root_reaches_the_user(tmp_path):
    with laptop_with_servers(tmp_path, 1, is_rented=True) as laptop:
        key = tmp_path / laptop.addresses[0] / "deploy.pub"
        key.write_text(ROOT_KEY_OPTIONS + key.read_text().partition('" ')[2])
        said = laptop.run(f"stackd cluster init --server root@{laptop.addresses[0]}", code=None)
        assert 'Please login as the user "ubuntu"' in said


def test_crash_does_not_deploy_a_build_that_nobody_has_released(tmp_path):
    with laptop_with_servers(tmp_path, 1, is_rented=True) as laptop:
        laptop.run(f"stackd cluster init --server root@{laptop.addresses[0]}")
        node = laptop.cluster[0]
        docker = node.engine.docker

        def containers():
            return docker("ps", "--quiet", "--filter", r"name=^shop_web\.").split()

        released = node.engine.import_image("tool", busybox_archive(), "ENV BUILD=released")
        write(tmp_path, {"shop.yaml": STACK})
        applied = node.cli("apply", "-f", tmp_path / "shop.yaml")
        assert applied.code == 0, applied.err
        assert "could not be resolved" not in applied.out + applied.err
        (first,) = containers()

        node.engine.import_image("tool", busybox_archive(), "ENV BUILD=unreleased")
        docker("kill", first)
        node.eventually(lambda: set(containers()) - {first}, "the task is replaced")
        assert [node.engine.inspect(container)["Image"] for container in containers()] == [released]
