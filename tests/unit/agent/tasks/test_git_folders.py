"""A volume from git has the files of the task that has started last, and read-only directories have their mount points."""

from __future__ import annotations

import asyncio
from pathlib import Path
from unittest.mock import patch

from msgspec.structs import replace

from stackd.agent.tasks.task_set import TaskSet
from stackd.base.ids import ServiceId
from stackd.engine.state.status import FileConflict
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.spec.stack import Mount, MountType
from tests.support.builders.agent import NODE, a_host, an_assignment, assignments, desiring
from tests.support.simulator.executor import FakeExecutor, FakeVolumes
from tests.support.simulator.loop import VirtualClock, run
from tests.unit.agent.tasks.mounted_files_support import Node


async def at_once(function, *arguments):
    return function(*arguments)


def with_mounts(spec, *mounts):
    return replace(spec, container=replace(spec.container, mounts=mounts))


class Site:
    """A node whose tasks mount a directory from git with one page."""

    def __init__(self, root, group):
        self.node = Node(root)
        self.page = root / "volume/_data/index.html"
        self.page.parent.mkdir(parents=True, exist_ok=True)
        host, clock = a_host(), VirtualClock()
        self.tasks = TaskSet(NODE, FakeExecutor(host, clock), host.states, lambda _: None, clock, group, files=self.node.files)
        self._sequence = 0

    def writable(self, text):
        spec = self.node.spec(text)
        mount = replace(spec.container.mounts[0], type=MountType.VOLUME, source="shop_html", read_only=False)
        return with_mounts(spec, replace(mount, seeded_from="./html"))

    async def assign(self, task_id, spec, desired=TaskState.RUNNING, service="web"):
        assignment = an_assignment(task_id, spec=spec, desired=desired)
        await self._send(replace(assignment, service=service, service_id=ServiceId(service)), spec)

    async def move_on(self, task_id, desired):
        runner = self.tasks.runner(task_id)
        await self._send(desiring(runner.assignment, desired), runner.spec)

    async def _send(self, assignment, spec):
        self._sequence += 1
        self.tasks.apply(assignments(self._sequence, assignment, specs=[spec]))
        await asyncio.sleep(30)
        state = self.tasks.runner(assignment.id).status.state
        assert state is assignment.desired or (is_terminal(state) and is_terminal(assignment.desired))

    def conflicts(self, task_id):
        return self.tasks.runner(task_id).status.file_conflicts


def play(root, story):
    async def folder(*_, **__):
        return root / "volume/_data"

    async def main():
        async with asyncio.TaskGroup() as group:
            site = Site(root, group)
            await story(site)
            site.tasks.apply(assignments(0, complete=True))
            await site.tasks.wait_idle()

    with patch("asyncio.to_thread", at_once), patch.object(FakeVolumes, "volume_folder", folder):
        run(main())


def test_files_change_only_when_the_new_task_starts(tmp_path):
    async def story(site):
        await site.assign("old", site.writable("1"))
        await site.assign("new", site.writable("2"), TaskState.READY)
        assert site.page.read_text() == "1"
        await site.move_on("old", TaskState.SHUTDOWN)
        await site.move_on("new", TaskState.RUNNING)
        assert site.page.read_text() == "2"

    play(tmp_path, story)


def test_volume_that_the_previous_release_has_filled_follows_the_next_commit(tmp_path):
    async def story(site):
        await site.assign("old", site.writable("1"))
        (tmp_path / "volume/stackd-git").unlink()
        await site.move_on("old", TaskState.SHUTDOWN)
        await site.assign("new", site.writable("2"))
        assert site.page.read_text() == "2"

    play(tmp_path, story)


def test_restart_of_an_old_task_leaves_a_newer_task_its_files_and_gets_its_own_back_afterwards(tmp_path):
    async def story(site):
        await site.assign("web1", site.writable("1"))
        await site.assign("job", site.writable("2"), service="migrate")
        await site.move_on("web1", TaskState.SHUTDOWN)
        await site.assign("web2", site.writable("1"))
        assert site.page.read_text() == "2"
        await site.move_on("job", TaskState.SHUTDOWN)
        assert site.page.read_text() == "1"

    play(tmp_path, story)


def test_file_that_the_program_changes_as_it_stops_is_reported_until_git_is_preferred(tmp_path):
    async def story(site):
        await site.assign("old", site.writable("1"))
        await site.assign("new", site.writable("2"), TaskState.READY)
        site.page.write_text("mine")
        await site.move_on("old", TaskState.SHUTDOWN)
        await site.move_on("new", TaskState.RUNNING)
        assert (site.page.read_text(), site.conflicts("new")) == (
            "mine",
            (FileConflict(volume="shop_html", path="index.html"),),
        )
        await site.assign("other", replace(site.writable("2"), prefer_git=("/www",)), service="worker")
        assert (site.page.read_text(), site.conflicts("new")) == ("2", ())

    play(tmp_path, story)


def test_read_only_directory_gets_mount_points_that_other_services_do_not_see(tmp_path):
    async def story(site):
        plain = site.node.spec("1")
        inner = (
            Mount(type=MountType.VOLUME, source="uploads", target="/www/media/uploads"),
            Mount(type=MountType.TMPFS, target="/www/media/uploads/tmp"),
            Mount(type=MountType.BIND, source=__file__, target="/www/host.py"),
        )
        nested = with_mounts(plain, plain.container.mounts[0], *inner)
        await site.assign("plain", plain)
        await site.assign("nested", nested, service="other")

        def listing(spec):
            root = Path(site.node.files.with_local_paths(spec).container.mounts[0].source)
            return {str(path.relative_to(root)): path.is_dir() for path in root.rglob("*")}

        assert listing(plain) == {"index.html": False}
        assert listing(nested) == {"index.html": False, "host.py": False, "media": True, "media/uploads": True}

    play(tmp_path, story)
