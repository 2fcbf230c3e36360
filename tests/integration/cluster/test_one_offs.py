"""A one-off command in an image, on a worker with the process executor."""

from __future__ import annotations

import pytest

from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import busybox_image, docker_archive, entry, layer

pytestmark = [pytest.mark.needs("root", "net"), pytest.mark.long]

STACK = """\
name: shop
x-stackd: {executor: container}
services:
  web:
    image: shop/web:1
    secrets: [key]
    deploy: {replicas: 0, placement: {constraints: [node.role == worker]}}
secrets: {key: {external: true}}
"""


def test_one_off_command_runs_on_another_node_and_leaves_only_its_log_behind():
    with cluster_of(2) as cluster:
        cluster.form(1)
        node = cluster[0]

        def cli(*arguments, code=0):
            done = node.cli(*arguments)
            assert done.code == code, done.err
            return done.out

        files = layer(entry("srv/file", b"hello\n"))
        image = busybox_image(files, form=docker_archive, name="shop/web:1", Cmd=["true"], Env=["PATH=/bin"])
        for name, data in {"image.tar": image, "key": b"sesame\n", "stack.yaml": STACK.encode()}.items():
            (node.home / name).write_bytes(data)
        cli("image", "push", "--file", node.home / "image.tar")
        cli("secret", "create", "key", node.home / "key")
        cli("apply", "-f", node.home / "stack.yaml")

        assert cli("run", "shop_web", "sh", "-c", "cat /srv/file /run/secrets/key; exit 7", code=7) == "hello\nsesame\n"
        cli("service", "rm", "shop_web")
        cli("secret", "rm", "key")
        (name,) = (one for one in node.services() if one != "shop_web")
        assert f"{name}.1@node2 | hello" in cli("logs", name)
