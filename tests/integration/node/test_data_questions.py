"""Planned steps against a real daemon: the fresh look finds a write of a moment ago, and the printed answers keep the data."""

from __future__ import annotations

import re
import secrets
import shlex
import tarfile
from pathlib import Path

import pytest

from tests.support.hosts.node import RunningNode
from tests.support.images.archives import docker_archive, entry, layer
from tests.support.images.rootfs import busybox_archive

REFUSED = 3
SERVER = "trap 'exit 0' TERM; httpd -f -p 8000 & wait"
ORDERS = "/var/shop/orders.db"


class Shop:
    """A stack file with one service, into which lines can be pasted."""

    def __init__(self, node: RunningNode, *lines: str) -> None:
        self.node = node
        self.stack = f"shop{secrets.token_hex(3)}"  # the tests share a Docker Engine, and so its volumes
        self.name = f"{self.stack}_web"
        files = layer(entry("var", kind=tarfile.DIRTYPE), entry("var/shop", kind=tarfile.DIRTYPE))
        node.load_image(docker_archive(busybox_archive(), files, name="orders:1"))
        self.apply(*lines)

    def run(self, *arguments: str | Path, code: int = 0) -> str:
        done = self.node.cli(*arguments)
        assert done.code == code, done.out + done.err
        return done.out + done.err

    def apply(self, *lines: str, key: str = "web", top: str = "", code: int = 0) -> str:
        settings = (
            "image: orders:1",
            f'command: [sh, -c, "{SERVER}"]',
            "healthcheck: {test: 'true', interval: 200ms}",
            "x-stackd: {executor: container}",
            "deploy: {update_config: {monitor: 1s}}",
            *lines,
        )
        file = self.node.home / "shop.yaml"
        file.write_text(f"name: {self.stack}\n{top}\nservices:\n  {key}:\n" + "".join(f"    {line}\n" for line in settings))
        return self.run("apply", "--yes", file, code=code)

    def take_order(self) -> None:
        self.run("exec", self.name, "sh", "-c", rf"printf 'SQLite format 3\000tea' > {ORDERS}")

    def has_order(self, key: str = "web") -> bool:
        return "tea" in self.run("exec", f"{self.stack}_{key}", "sh", "-c", f"cat {ORDERS}; true")


def answers_in(output: str) -> list[str]:
    return re.findall("`([^`]+)`", output.partition("error[volume.files_dropped]")[2])


def test_rename_just_after_the_first_write_asks_and_its_answer_keeps_the_data(docker_node: RunningNode) -> None:
    shop = Shop(docker_node)
    shop.take_order()
    mount, volume, disposable = answers_in(shop.apply(key="app", code=REFUSED))
    assert disposable == f"x-stackd: {{volumes: {{disposable: [{ORDERS}]}}}}"
    shop.apply(mount, top=volume)
    shop.apply(mount, top=volume, key="app")
    assert shop.has_order("app")


@pytest.mark.long
def test_scale_asks_and_its_answer_gives_both_replicas_the_data(node: RunningNode) -> None:
    shop = Shop(node)
    shop.take_order()
    keep, _ = answers_in(shop.run("service", "scale", f"{shop.name}=2", code=REFUSED))
    shop.run(*shlex.split(keep)[1:])
    shop.run("service", "scale", f"{shop.name}=2")
    assert [shop.run("exec", task.id, "tail", "-c3", ORDERS) for task in node.tasks(shop.name)] == ["tea", "tea"]


@pytest.mark.long
def test_update_asks_until_the_file_is_disposable_and_a_restart_never_does(node: RunningNode) -> None:
    shop = Shop(node)
    shop.take_order()
    shop.run("restart", shop.name)
    assert shop.has_order()
    update = ("service", "update", shop.name, "--hostname", "second")
    _, give_up = answers_in(shop.run(*update, code=REFUSED))
    shop.run(*shlex.split(give_up)[1:])
    assert shop.has_order()
    shop.run(*update)
    assert not shop.has_order()


@pytest.mark.long
def test_volume_over_an_anonymous_one_asks_just_after_the_first_write(node: RunningNode) -> None:
    shop = Shop(node, "volumes: [/var/shop]")
    shop.take_order()
    assert "error[volume.orphaned]" in shop.apply("volumes: [data:/var/shop]", top="volumes: {data: {}}", code=REFUSED)
    assert shop.has_order()
