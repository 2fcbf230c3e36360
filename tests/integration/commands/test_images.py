"""The commands for images and registries."""

import subprocess
from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import IMAGE, file_in_task, releases, write_shop
from tests.support.hosts.node import STACKD
from tests.support.images.archives import an_archive, busybox_image, tar_of
from tests.support.servers.registry import FakeRegistry

pytestmark = pytest.mark.needs("root", "net")


def local_images(stackd):
    return [image["name"] for image in stackd.items("image ls")]


@pytest.mark.commands("image load", "image ls", "image save", "image rm")
def test_a_saved_image_runs_after_its_removal_and_a_load(stackd, node):
    with Path("saved.tar").open("wb") as saved:
        subprocess.run([*STACKD, "image", "save", IMAGE], stdout=saved, env=stackd.environment, check=True)
    stackd(f"image rm {IMAGE}")
    assert IMAGE not in local_images(stackd)
    stackd("image load saved.tar")
    write_shop()
    stackd("apply -f shop.yaml")
    assert releases(node) == ["1"]


@pytest.mark.commands("image push", "image set", "image prune")
def test_a_pushed_image_runs_once_the_stack_file_has_its_tag_and_an_unused_one_is_pruned(stackd, node):
    Path("web.tar").write_bytes(busybox_image(tar_of({"version": b"2"}), name="shop/web:2"))
    stackd("image push --file web.tar")
    write_shop()
    stackd("image set -f shop.yaml shop/web:2")
    stackd("apply -f shop.yaml")
    assert file_in_task(node, "/version").read_text() == "2"

    node.load_image(an_archive(tar_of({"file": b"text"}), name="unused:1"))
    stackd("image prune --all")
    assert {"shop/web:2", "unused:1"} & set(local_images(stackd)) == {"shop/web:2"}


@pytest.mark.commands("registry login", "registry ls", "registry logout", "image pull")
def test_a_private_image_can_be_pulled_only_between_login_and_logout(stackd, node):
    registry = FakeRegistry("ann:swordfish")
    digest = registry.tag("3", registry.blobs.put_image([tar_of({"file": b"text"})], {}))
    with stackd.beside(registry.serving()) as address:
        stackd(f"registry login {address} -u ann --password-stdin", stdin="swordfish\n")
        assert stackd.names("registry ls") == [address]
        stackd(f"image pull {address}/shop/web:3")
        assert digest in [image["digest"] for image in stackd.items("image ls")]

        stackd(f"registry logout {address}")
        assert stackd.names("registry ls") == []
        stackd(f"image pull {address}/shop/web:3", code=1)
