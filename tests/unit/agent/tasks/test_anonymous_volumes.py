"""Which writes make a node keep an anonymous volume, judged on real files."""

import asyncio
import os
import time
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.agent.tasks.anonymous_volumes import AnonymousVolumes
from stackd.base.time import HOUR, SECOND
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from tests.support.builders.agent import a_spec, an_assignment


class Container:
    """A container with one anonymous volume, which was made an hour ago and filled from the image."""

    def __init__(self, directory, target="/data"):
        self.target = target
        self.folder = directory / "_data"
        self.kept = []
        self.write("shipped", age=24 * HOUR)
        made_at = time.time_ns() - HOUR
        os.utime(directory, ns=(made_at, made_at))

    def write(self, name, age=None):
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text("content")
        if age is not None:
            os.utime(path, ns=(0, time.time_ns() - age))

    async def unkept_volumes(self):
        return {} if self.kept else {self.target: self.folder}

    async def keep_volume(self, target, _name):
        self.kept.append(target)

    def is_kept(self, *, has_restart, image="app:1", ready_in=SECOND):
        """Let a task in this container look twice at once, and return whether it has kept the volume."""
        spec = a_spec(image)
        assignment = replace(an_assignment("web", spec=spec), is_single=True, has_compose_restart=has_restart)
        status = TaskStatus(id=assignment.id, state=TaskState.RUNNING, at=time.time_ns() + ready_in)
        task = SimpleNamespace(assignment=assignment, spec=spec, status=status)
        task.amend = lambda status: setattr(task, "status", status)
        volumes = AnonymousVolumes(task, self)

        async def look():
            await asyncio.gather(volumes.keep_written(), volumes.keep_written())

        asyncio.run(look())
        assert [mount.target for mount in task.status.data] == self.kept
        return bool(self.kept)


@pytest.mark.parametrize("has_restart", [True, False])
@pytest.mark.parametrize("age", [None, HOUR // 2], ids=["before readiness", "in an earlier run"])
def test_early_write_counts_only_with_restart(tmp_path, has_restart, age):
    container = Container(tmp_path)
    container.write("secret.key", age)
    assert container.is_kept(has_restart=has_restart) is has_restart


@pytest.mark.parametrize(
    ("target", "name"),
    [("/app/static", "site.css"), ("/app/node_modules", "x/index.js"), ("/app", "staticfiles/site.css"), ("/app", "app.pid")],
)
def test_what_an_entry_point_generates_is_no_data_even_with_restart(tmp_path, target, name):
    container = Container(tmp_path, target)
    container.write(name)
    assert not container.is_kept(has_restart=True)


@pytest.mark.parametrize("has_restart", [True, False])
def test_write_after_readiness_counts_in_any_folder(tmp_path, has_restart):
    container = Container(tmp_path, "/app/static")
    container.write("avatar.png")
    assert container.is_kept(has_restart=has_restart, ready_in=-HOUR // 2)


def test_files_of_the_image_are_no_writes_although_their_mode_changes_or_their_date_is_wrong(tmp_path):
    container = Container(tmp_path)
    (container.folder / "shipped").chmod(0o600)
    container.write("from-a-fast-clock", age=-HOUR)
    assert not container.is_kept(has_restart=True)


@pytest.mark.parametrize("has_restart", [True, False])
def test_running_cache_server_keeps_its_volume_once_its_file_has_restart(tmp_path, has_restart):
    assert Container(tmp_path).is_kept(has_restart=has_restart, image="redis:7") is has_restart
