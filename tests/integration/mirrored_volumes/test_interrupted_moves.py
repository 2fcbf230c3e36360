"""A daemon is killed, or its node loses power, before each change that a move makes. Both disks are real."""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import os
import signal
import sys
import threading
import traceback
from pathlib import Path
from types import SimpleNamespace

import pytest

from stackd.agent.executor.process.executor import ProcessVolumes
from stackd.agent.executor.process.host import ProcessHost
from stackd.agent.executor.volume_marks import inspect_folder, write_mark
from stackd.agent.mirrors import moves, passes, volumes
from stackd.agent.mirrors.files import MirrorFiles
from stackd.agent.mirrors.table import MirrorTable
from stackd.agent.mirrors.volumes import NodeVolumes
from stackd.engine.state.values.mirrors import IncomingVolume
from stackd.util.syscalls import sync_filesystem
from tests.integration.mirrored_volumes.node_support import (
    ALONE,
    MARK,
    MIRROR,
    SERVING,
    an_assignment_of_mirror,
    describe_tree,
    fill,
)
from tests.support.builders.agent import NODE
from tests.support.hosts.loop_disk import loop_disk
from tests.support.hosts.process_host import until

pytestmark = [pytest.mark.needs("root", "loop"), pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")]

VOLUME = "shop_data"
LISTS = {
    "incoming": {"incoming": (IncomingVolume(name=VOLUME, source=NODE),)},
    "mirrored": {"volumes": (VOLUME,)},
    "outgoing": {"volumes": (VOLUME,), "outgoing": (VOLUME,)},
    "plain": {},
}
CHANGES = {"os.rename", "os.mkdir", "os.rmdir", "os.remove", "os.symlink", "subprocess.Popen"}
FAULTS = ["kill", "power cut", "power cut after a journal commit"]


class Bench:
    """A node without tasks. `listed` stands for the cluster's record, which outlasts every fault."""

    def __init__(self, directory, own, mirror):
        self.own, self.mirror = own, mirror
        self.listed = directory / "listed"
        self.place = own.path / "volumes" / VOLUME
        self.inside = mirror.path / "volumes" / VOLUME / "_data"
        (self.place / "_data").mkdir(parents=True)
        fill(self.place / "_data")
        write_mark(self.place / "_data", MARK)
        sync_filesystem(str(own.path))
        self.data = describe_tree(self.place / "_data")

    def table(self):
        return MirrorTable(NODE, self.own.path / "mirrored-volumes")

    def run(self, story, dies_at=0):
        """Run a story in a process of its own, and return False if that was killed before its change number `dies_at`."""
        if pid := os.fork():
            code = os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1])
            assert code in (0, -signal.SIGKILL)
            return code == 0
        try:
            asyncio.run(self._run(story, dies_at))
        except BaseException:
            traceback.print_exc()
        os._exit(1)

    async def _run(self, story, dies_at):
        async def in_this_process(step, *arguments):  # the helper dies with the daemon anyway
            return step(*arguments)

        def count(frame, event, _argument):
            is_system_call = frame.f_code.co_name in ("_call", "sync_filesystem", "sync_directory")
            if event == "call" and is_system_call:
                change()

        def change():
            if os.getpid() == daemon and next(changes) == dies_at:
                os.kill(daemon, signal.SIGKILL)

        for module in (moves, passes, volumes):
            module.in_helper = in_this_process
        host = SimpleNamespace(volumes=self.place.parent)
        host.volume_folder = lambda name, make: ProcessHost.volume_folder(host, name, make=make)
        host.remove_volume = lambda name: ProcessHost.remove_volume(host, name)
        tasks = SimpleNamespace(has_lease=True, has_mounted=lambda _: False, follow_mirrors=bool)
        daemon = os.getpid()
        changes = itertools.count(1)
        sys.addaudithook(lambda event, _: change() if event in CHANGES else None)
        threading.setprofile_all_threads(count)
        async with asyncio.TaskGroup() as group:
            self.volumes = NodeVolumes(ProcessVolumes(host), self.table())
            self.files = MirrorFiles(self.volumes, tasks, group)
            await story()
            os._exit(0)

    def assign(self, listed=""):
        if listed:
            self.listed.write_text(listed)
        self.files.assign([an_assignment_of_mirror(**LISTS[self.listed.read_text()])])
        self.files.follow(MIRROR, ALONE, SERVING, self.mirror.path)

    async def until(self, is_done):
        await until(lambda: is_done() or self.files.contents(MIRROR).error, "it has settled")
        assert not self.files.contents(MIRROR).error

    async def settle(self):
        """Play the leader until a task could start."""
        self.assign()
        if self.listed.read_text() == "incoming":
            await self.until(lambda: self.files.contents(MIRROR).volumes)
            self.assign("mirrored")
        if self.listed.read_text() == "outgoing":
            await self.until(lambda: self.files.contents(MIRROR).moved_out)
            self.assign("plain")
        await self.until(lambda: not self.volumes.table.obstacle([VOLUME], ()))

    def suffer(self, fault):
        if fault != "kill":
            for disk in (self.mirror, self.own):
                disk.cut_power(keeps_journal=fault != "power cut")
            for disk in (self.own, self.mirror):
                disk.mount()

    def check_what_a_task_would_see(self):
        assert describe_tree(self.place / "_data") == self.data
        assert inspect_folder(VOLUME, self.place / "_data").mark == MARK


def benches(directory: Path, fault: str, story, prepare=None):
    """Yield a bench after each of the points at which a story can be interrupted, and after its end."""
    for point in itertools.count(1):
        with contextlib.ExitStack() as disks:
            own = disks.enter_context(loop_disk(directory / "own.img", directory / "own", 16))
            mirror = disks.enter_context(loop_disk(directory / "mirror.img", directory / "mirror", 16))
            bench = Bench(directory, own, mirror)
            bench.listed.write_text("incoming")
            if prepare is not None:
                assert bench.run(bench.settle)
                prepare(bench)
            is_done = bench.run(lambda bench=bench: story(bench), point)
            bench.suffer(fault)
            yield bench
        if is_done:
            assert point > 10
            return


def faults():
    return [pytest.param(fault, marks=() if fault == FAULTS[-1] else pytest.mark.long) for fault in FAULTS]


@pytest.mark.parametrize("fault", faults())
def test_interrupted_move_in_is_finished_and_keeps_the_old_copy(tmp_path, fault):
    for bench in benches(tmp_path, fault, Bench.settle):
        if not bench.table().obstacle([VOLUME], ()):
            assert bench.listed.read_text() == "incoming"
            bench.check_what_a_task_would_see()

        assert bench.run(bench.settle)

        bench.check_what_a_task_would_see()
        assert (bench.place / "_data").samefile(bench.inside)
        (old,) = bench.place.parent.glob(f"{VOLUME}.before-mirror-*/_data")
        assert describe_tree(old) == bench.data
        assert inspect_folder("", old).mark.is_retired


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_interrupted_move_in_can_be_called_off_until_the_cluster_has_listed_it(tmp_path, fault):
    for bench in benches(tmp_path, fault, Bench.settle):
        if bench.listed.read_text() == "incoming":
            bench.listed.write_text("plain")
            assert bench.run(bench.settle)
            bench.check_what_a_task_would_see()


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_interrupted_move_out_is_finished(tmp_path, fault):
    for bench in benches(tmp_path, fault, Bench.settle, lambda bench: bench.listed.write_text("outgoing")):
        assert bench.run(bench.settle)

        bench.check_what_a_task_would_see()
        assert bench.place.stat().st_dev == bench.own.path.stat().st_dev


@pytest.mark.long
@pytest.mark.parametrize("fault", FAULTS)
def test_interrupted_restore_leaves_the_old_data_or_the_new_and_loses_neither(tmp_path, fault):
    def download(bench):
        bench.fresh = bench.place.with_name("download") / "_data"
        bench.fresh.mkdir(parents=True)
        (bench.fresh / "orders").write_text("restored")
        bench.restored = describe_tree(bench.fresh)
        sync_filesystem(str(bench.own.path))

    async def restore(bench):
        await bench.settle()
        async with bench.volumes.staged(VOLUME, bench.fresh) as staged:
            await bench.volumes.exchange(VOLUME, staged, bench.fresh, bool)

    outcomes = []
    for bench in benches(tmp_path, fault, restore, download):
        assert bench.run(bench.settle)

        outcomes.append(describe_tree(bench.place / "_data") == bench.restored)
        assert describe_tree(bench.fresh if outcomes[-1] else bench.place / "_data") == bench.data
    assert outcomes == sorted(outcomes)
    assert (outcomes[0], outcomes[-1]) == (False, True)
