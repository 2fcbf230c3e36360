"""The world and the operations of a replicated database, which is one service with slots or a group of numbered ones."""

import re
import shlex
from contextlib import ExitStack, asynccontextmanager
from unittest import mock

from stackd.api.control.backups import ADD_BACKUP_TARGET, AddTargetRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.backup.repository import Repository
from stackd.base.errors import Refused
from stackd.manager.volumes.backup_scheduler import VolumeBackupScheduler
from stackd.manager.volumes.backups import VolumeBackups
from tests.explore.data.storage import MemoryTarget
from tests.explore.operations import NO_TIMEOUT, NotApplicable, accepted, operation
from tests.explore.shapes import STACK, WEB
from tests.explore.simulated import SimulatedWorld
from tests.support.simulator.executor import FakeController

MEMBER_OPERATIONS = {
    *("good", "crash", "sick", "stack-rollback", "drain", "drain-each", "lose-node", "kill-task", "new-leader"),
    *("restart-members", "back-up-members", "pause-members", "move-member", "replace-member", "activate", "return-node"),
}
"""The operations that are tried on these shapes."""


class MemberWorld(SimulatedWorld):
    """It has a backup target. `may_move` has the members whose data a user has moved or given up."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.may_move = set()
        self.target = MemoryTarget()

    @asynccontextmanager
    async def running(self):
        with ExitStack() as patches:
            for name, value in self.target.replacements().items():
                patches.enter_context(mock.patch(name, value))
            patches.enter_context(self._observing("pause", "paused"))
            patches.enter_context(self._observing("resume", "resumed"))
            async with super().running():
                yield self

    def _wire_manager(self, writer, clock):
        backups = VolumeBackups(lambda: writer.view, writer.execute, self.cluster.key, self._manager.session)
        return (*super()._wire_manager(writer, clock), VolumeBackupScheduler(writer, backups, clock).controller)

    def _observing(self, method, event):
        original = getattr(FakeController, method)

        async def observed(controller):
            await original(controller)
            self.listener(event, self._processes[controller._context.id])

        return mock.patch.object(FakeController, method, observed)

    def slot_of(self, container):
        """Name the numbered services like the slots of one, so that the checks treat both forms alike."""
        return re.sub(r"-(\d)\.1$", r".\1", container.slot)

    async def set_drained(self, node, is_drained):
        try:
            await super().set_drained(node, is_drained)
        except Refused as error:
            raise NotApplicable(error.message) from error


def member_operation(name, when=lambda run: True):
    return operation(name, lambda run: run.shape.members and when(run))


async def add_target(run):
    await run.world.call(ADD_BACKUP_TARGET, AddTargetRequest(name="nas", repository=Repository(location="/nas", password="x")))


@member_operation("restart-members")
async def restart(run):
    await accepted(run, "restart", STACK, *NO_TIMEOUT)


@member_operation("back-up-members")
async def back_up_all_at_once(run):
    await add_target(run)
    for one in run.serving():
        await run.stackd("volume", "backup", f"data-{one.slot[-1]}", "--stop")


@member_operation("pause-members")
async def back_up_all_with_pauses(run):
    await add_target(run)
    for member in run.serving():
        await run.stackd("volume", "backup", f"data-{member.slot[-1]}")


@member_operation("move-member", lambda run: any(one.node for one in run.serving()))
async def move(run):
    member = max(run.serving(), key=lambda one: one.node)
    await add_target(run)
    run.world.may_move.add(member.slot)
    await run.stackd("volume", "move", f"data-{member.slot[-1]}", "--to", "host-1", "--detach")


@member_operation("replace-member", lambda run: run.lost)
async def follow_release_hints(run):
    """Run each `volume abandon` that `status` prints. Only the members of lost nodes may move as a result."""
    problems = (await run.world.call(STATUS, Empty())).problems
    if not (
        hints := {
            line
            for one in problems
            for line in re.findall(r"`stackd (volume abandon [^`]*)`", " ".join((one.why, *one.remedies)))
        }
    ):
        raise NotApplicable("the node isn't down yet")
    run.world.may_move |= {one.slot for one in run.world.processes() if one.node in run.lost and one.slot.startswith(WEB)}
    for line in sorted(hints):
        command = await run.stackd(*shlex.split(line))
        await run.wait(1)
        assert command.exit_code == 0, command.output
