"""Files that stacks from git mount are fetched before a task is prepared, and deleted after their last task."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

import pytest

from stackd.base.errors import Retry, StackdError
from stackd.spec.stack import TaskSpec
from tests.unit.agent.tasks.mounted_files_support import Node


def shown(spec: TaskSpec) -> str:
    return (Path(spec.container.mounts[0].source) / "index.html").read_text()


@pytest.mark.parametrize("is_manager", [False, True])
def test_task_mounts_stack_files_that_were_fetched_from_a_manager(tmp_path: Path, is_manager: bool) -> None:
    node = Node(tmp_path, is_manager=is_manager)
    spec = node.spec("hello")
    placed = node.files.with_local_paths(spec)
    asyncio.run(node.files.fetch(spec))
    assert shown(placed) == "hello"
    assert placed.container.mounts[1] == spec.container.mounts[1]
    assert node.store.has(spec.container.mounts[0].content) == is_manager  # a manager serves it to other nodes


def test_unreachable_manager_blocks_a_task_only_if_its_stack_files_are_missing(tmp_path: Path) -> None:
    node = Node(tmp_path)
    spec = node.spec("hello")
    node.is_away = True
    with pytest.raises(StackdError) as caught:
        asyncio.run(node.files.fetch(spec))
    assert caught.value.retry is Retry.LATER
    assert caught.value.message == "cannot fetch ./html: no manager answers"
    node.is_away = False
    asyncio.run(node.files.fetch(spec))
    node.is_away = True
    asyncio.run(node.files.fetch(spec))


def test_abandoned_partial_download_of_stack_files_is_removed(tmp_path: Path) -> None:
    node = Node(tmp_path)
    node.store.append("a1" * 32, 0, b"half", 8)
    (part,) = (tmp_path / "content").iterdir()
    asyncio.run(node.files.prune(lambda: ()))
    assert part.exists()  # the download may still be in progress
    os.utime(part, (0, 0))
    asyncio.run(node.files.prune(lambda: ()))
    assert not part.exists()


def test_downloaded_bind_mount_files_are_deleted_when_no_task_mounts_them(tmp_path: Path) -> None:
    node = Node(tmp_path)
    old, new = node.spec("old"), node.spec("new")

    async def story() -> None:
        await node.files.prune(lambda: ())  # nothing was ever fetched
        for spec in (old, new):
            await node.files.fetch(spec)
        await node.files.prune(lambda: (new,))

    asyncio.run(story())
    assert [path.name for path in (tmp_path / "files").iterdir()] == [new.container.mounts[0].content]
    assert shown(node.files.with_local_paths(new)) == "new"
