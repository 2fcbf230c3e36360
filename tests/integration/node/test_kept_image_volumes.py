"""An image's `VOLUME` on both executors: which writes keep it, and the question before it hides a new image's files."""

import tarfile

import pytest

from tests.support.builders.spec import as_yaml
from tests.support.hosts.node import RunningNode
from tests.support.images.archives import docker_archive, entry, layer
from tests.support.images.rootfs import busybox_archive

pytestmark = pytest.mark.long

IDLE = "trap 'exit 0' TERM; touch /tmp/ready; while :; do sleep 3600 & wait; done"
CHECK = {"test": ["CMD", "test", "-e", "/tmp/ready"], "interval": "200ms", "retries": 300}


def load_site(node: RunningNode, name: str, page: bytes) -> None:
    files = layer(entry("www", kind=tarfile.DIRTYPE), entry("www/index.html", page), entry("version", name.encode()))
    node.load_image(docker_archive(busybox_archive(), files, name=name, Volumes={"/www": {}}))


def apply(node: RunningNode, image: str, first: str, *, code: int = 0, volumes: dict | None = None) -> str:
    web = {
        "image": image,
        "command": ["sh", "-c", f"{first}; {IDLE}"],
        "restart": "always",
        "healthcheck": CHECK,
        "deploy": {"update_config": {"monitor": "100ms"}},
        "x-stackd": {"executor": "container", "volumes": volumes or {}},
    }
    file = node.home / "shop.yaml"
    file.write_bytes(as_yaml({"name": "shop", "services": {"web": web}}))
    done = node.cli("apply", "--yes", file)
    assert done.code == code, done.out + done.err
    return done.out + done.err


def read(node: RunningNode, *paths: str) -> str:
    return node.cli("exec", "shop_web", "cat", *paths).out


def test_early_write_keeps_the_volume_and_a_release_asks_before_it_hides_a_page(node: RunningNode) -> None:
    make_key = "[ -e /www/key ] || cat /proc/sys/kernel/random/uuid > /www/key"
    for name, page in {"pages:1": b"old", "pages:2": b"old", "pages:3": b"new"}.items():
        load_site(node, name, page)
    apply(node, "pages:1", make_key)
    key = read(node, "/www/key")
    apply(node, "pages:2", make_key)
    assert read(node, "/www/key", "/version") == f"{key}pages:2"

    question = apply(node, "pages:3", make_key, code=3)
    assert "volume.hides_files" in question
    assert "/www/index.html" in question
    apply(node, "pages:3", make_key, volumes={"disposable": ["/www"]})
    assert read(node, "/www/index.html") == "new"


def test_volume_follows_the_image_if_the_entry_point_only_changes_owners_and_static_files(node: RunningNode) -> None:
    prepare = "chown -R 0 /www; mkdir -p /www/static; echo x > /www/static/site.css"
    for name, page in {"pages:4": b"old", "pages:5": b"new"}.items():
        load_site(node, name, page)
        apply(node, name, prepare)
        assert read(node, "/www/index.html") == page.decode()
