"""A preview serves on the URL that it prints, and its volume is deleted with it, on both executors."""

from __future__ import annotations

from urllib.parse import urlsplit

import pytest

from tests.support.builders.stack_files import web
from tests.support.hosts.node import RunningNode, http

pytestmark = pytest.mark.long


def volumes(node: RunningNode) -> list[str]:
    if node.engine is not None:
        return node.engine.docker("volume", "ls", "--quiet", "--filter", "name=shop-pr-7").split()
    return [path.name for path in node.data.glob("process/volumes/shop-pr-7*")]


def test_preview_environment_serves_its_url_and_its_removal_deletes_only_its_own_volume(node: RunningNode) -> None:
    if node.engine is not None:
        node.engine.docker("volume", "create", "shop-pr-7_data")
    before, file = volumes(node), node.home / "shop.yaml"
    file.write_text(web(8080, "hello") + "    volumes: ['data:/mnt']\nvolumes: {data: {}}\n")
    done = node.cli("apply", "-f", file, "-p", "shop-pr-7", "--preview", "1d", "-o", "json")
    assert done.code == 0, done.err
    (url,) = done.json()["previews"][0]["urls"]
    node.eventually(lambda: http(urlsplit(url).port) == "hello", "the preview answers")
    assert len(volumes(node)) == len(before) + 1

    assert node.cli("stack", "rm", "shop-pr-7").code == 0
    node.eventually(lambda: volumes(node) == before, "only the preview's volume is deleted")
    node.eventually(lambda: not node.cli("volume", "ls", "-o", "json").json()["items"], "the cluster has forgotten the volume")
