"""Tests that commands fail immediately, with a reason and a hint, when a task can never run."""

from __future__ import annotations

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.node import RunningNode, running_node

PROMPTLY_SECONDS = 30.0
"""Time limit for failing fast, well below the default ten-minute timeout."""

NO_COMMAND = """name: shop
services:
  web:
    image: nginx:1.25
    x-stackd: {executor: process}
"""
NO_NODE = """name: shop
x-stackd: {executor: process}
services:
  web:
    image: any
    command: [sleep, "100"]
    deploy: {placement: {constraints: [node.labels.disk == ssd]}}
"""


@pytest.fixture
def node() -> Iterator[RunningNode]:
    with running_node("process") as node:
        yield node


@pytest.mark.needs("root", "net")
@pytest.mark.parametrize(
    ("text", "reason", "way_out"),
    [(NO_COMMAND, "shop_web.1 rejected: ", "set `command`"), (NO_NODE, "no suitable node", "constraint")],
)
def test_apply_fails_fast_when_its_task_cannot_run(
    node: RunningNode, tmp_path: Path, text: str, reason: str, way_out: str
) -> None:
    path = tmp_path / "stack.yaml"
    path.write_text(text)
    began = time.monotonic()
    ended = node.cli("apply", "-f", path)
    assert ended.code == 5, ended
    assert reason in ended.err
    assert way_out in ended.err
    assert time.monotonic() - began < PROMPTLY_SECONDS
    again = node.cli("service", "update", "shop_web", "--env-add", "A=1", "--override")
    assert again.code == 5, again
