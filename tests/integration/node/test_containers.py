"""A service runs from its image in the same way with and without a Docker Engine."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.hosts.node import RunningNode, free_port, http
from tests.support.images.archives import busybox_image, docker_archive, entry, layer

IMAGE_CONFIG = {
    "Entrypoint": ["/bin/sh", "-c", 'echo "$0 $COLOUR $(id -u) $(pwd)"; exec httpd -f -p 8080 -h /srv'],
    "Cmd": ["started"],
    "Env": ["PATH=/bin", "COLOUR=red"],
    "User": "33",
    "WorkingDir": "/srv",
    "Healthcheck": {"Test": ["CMD", "wget", "-q", "-O", "/dev/null", "http://127.0.0.1:8080/"], "Interval": 200_000_000},
}

SHOP = """
name: shop
x-stackd:
  executor: container
services:
  web:
    image: shop/web:1
    ports: ["PORT:8080"]
"""


def test_image_runs_identically_with_and_without_a_docker_engine(node: RunningNode, tmp_path: Path) -> None:
    archive = tmp_path / "web.tar"
    archive.write_bytes(
        busybox_image(layer(entry("srv/index.html", b"hello")), form=docker_archive, name="shop/web:1", **IMAGE_CONFIG)
    )
    if node.engine is not None:  # the Docker Engine gets the image from the cluster
        assert "error[image.engine]" in node.cli("image", "ls").err
        pushed = node.cli("image", "push", "--file", archive)
        assert "shop/web:1" in pushed.out, pushed.err
    else:
        loaded = node.cli("image", "load", archive, "-o", "json")
        assert [one["name"] for one in loaded.json()["items"]] == ["shop/web:1"], loaded.err
        pushed = node.cli("image", "push", "shop/web:1")
        assert "shop/web:1" in pushed.out, pushed.err
        assert node.cli("image", "rm", "shop/web:1").code == 0  # the task fetches the image again
    file = node.home / "shop.yaml"
    port = free_port()
    file.write_text(SHOP.replace("PORT", str(port)))
    assert "files " not in node.cli("plan", "-f", file).out
    applied = node.cli("apply", "-f", file)
    assert applied.code == 0, applied.err
    assert node.eventually(lambda: http(port), "the service responds") == "hello"
    node.eventually(lambda: "started red 33 /srv" in node.cli("service", "logs", "shop_web").out, "the log")
    if node.engine is None:
        assert [one["used_by"] for one in node.cli("image", "ls", "-o", "json").json()["items"]] == [["shop_web.1"]]
        assert node.cli("image", "rm", "shop/web:1").code == 3


@pytest.mark.parametrize("command", ["", "command: [sleep, '999'], "], ids=["own program", "command"])
def test_service_without_an_executor_runs_its_image(process_node: RunningNode, command: str) -> None:
    process_node.load_image(busybox_image(name="plain:1", Cmd=["sleep", "1000"]))
    process_node.write(
        "plain.yaml", f"services: {{web: {{image: plain:1, {command}pull_policy: never, stop_grace_period: 0s}}}}\n"
    )
    process_node.converged("plain_web")
    assert process_node.cli("exec", "plain_web", "readlink", "/bin/sh").out == "busybox\n"
