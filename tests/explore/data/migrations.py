"""A database that migrations change: snapshots before updates, rollbacks with data, and rehearsals."""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from unittest import mock

from msgspec.structs import replace

from stackd.api.control.restores import PREVIEW_DATA_ROLLBACK
from stackd.api.control.revisions import RollbackRevisionRequest
from stackd.base.errors import NotFound, Refused
from stackd.engine.state.volumes.stack_data import active_rehearsal, active_rollback, stack_data
from stackd.manager.deploy.data_rollback import DataRollbackRunner
from stackd.manager.rehearsal.runner import RehearsalRunner
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.checkpoints import CheckpointTaker
from tests.explore.data.operations import data_operation
from tests.explore.data.world import VOLUME, DataWorld
from tests.explore.operations import NO_TIMEOUT, NotApplicable, release
from tests.explore.shapes import STACK, Build


class MigratedWorld(DataWorld):
    """A migration begins by adding the negative number of its build as a row. `mounted` is what the last process got."""

    def __init__(self, *arguments, **options):
        super().__init__(*arguments, **options)
        self.mounted = ()
        self.undone_to = None
        """The rows that the latest `rollback --with-data` has asked for."""
        self.branches = self._git.branches
        for host in self._hosts:
            features = (*host.description.features, "log:json-file")
            host.description = replace(host.description, executors=("fake", "container"), features=features)

    @asynccontextmanager
    async def running(self):
        # Simulated hosts have no networks, so a feature that they all have stands in.
        with mock.patch("stackd.manager.rehearsal.placement.CLUSTER_NETWORKS_FEATURE", "ports-map"):
            async with super().running():
                yield self

    def _wire_manager(self, writer, clock):
        others = super()._wire_manager(writer, clock)
        backups = VolumeBackups(lambda: writer.view, writer.execute, self.cluster.key, self._manager.session)
        own = (
            CheckpointTaker(writer, backups),
            DataRollbackRunner(writer, backups),
            RehearsalRunner(writer, backups, self._planner),
        )
        return (*others, *(one.controller for one in own))

    def is_deploying(self):
        return super().is_deploying() or bool(active_rollback(self.cluster.view) or active_rehearsal(self.cluster.view))

    def _on_start(self, host, container):
        self.mounted = container.volumes
        super()._on_start(host, container)
        process = self._processes[container.task_id]
        if (process.stack, process.role) == (STACK, "migrate") and process.build.number:
            for database in self._writing_hosts(even_paused=True):
                self.written = database.volumes[VOLUME].rows = (*database.volumes[VOLUME].rows, -process.build.number)


def migration_operation(name, when=lambda run: True):
    return data_operation(name, lambda run: run.shape.migrates_rows and when(run))


async def _fail_over(run, *moments):
    """Change the leader as soon as each of `moments` holds for the state."""
    for is_reached in moments:
        for _ in range(20_000):
            if is_reached(run.world.cluster.view):
                break
            await asyncio.sleep(0.002)
        else:
            raise NotApplicable("the phase is not reached")
        run.log("new leader")
        await run.world.change_leader()


def _is_undisturbed(run):
    return run.is_settled and run.serving() and run.world.target.is_reachable and not run.away


migration_operation("break-data")(partial(release, kind="bad-migration"))


@migration_operation("release-failing-over", _is_undisturbed)
async def release_failing_over(run):
    await release(run, "good")
    known = set(run.world.target.stored)
    await _fail_over(
        run,
        lambda view: stack_data(view, STACK).pending,
        lambda _: run.world.target.stored.keys() - known,  # the first pass has ended, and the database is paused
        lambda view: not stack_data(view, STACK).pending,
    )


@migration_operation("skip-backup", lambda run: stack_data(run.world.cluster.view, STACK).pending)
async def skip_backup(run):
    await run.stackd("backup", "skip", STACK)


@migration_operation("undo", lambda run: not active_rollback(run.world.cluster.view))
async def roll_back_with_data(run):
    try:
        preview = await run.world.call(PREVIEW_DATA_ROLLBACK, RollbackRevisionRequest())
    except (NotFound, Refused) as error:
        raise NotApplicable(error.message) from error
    rows = run.world.target.stored[preview.volumes[0].snapshot].rows
    run.world.undone_to = rows
    run.world.permitted.append(rows.__eq__)
    await run.stackd("rollback", "--with-data", "--yes", *NO_TIMEOUT)
    return rows


@migration_operation("undo-failing-over", _is_undisturbed)
async def roll_back_failing_over(run):
    node = run.serving()[0].node
    rows = await roll_back_with_data(run)
    await _fail_over(
        run,
        active_rollback,
        lambda view: view.cluster.data_rollback.volumes[0].kept,
        lambda view: view.cluster.data_rollback.phase != "downloading",
        lambda _: run.world.rows_on(node) == rows,  # exchanged, but not yet recorded
        lambda view: view.cluster.data_rollback.volumes[0].is_exchanged,
        lambda view: not active_rollback(view),
    )


@migration_operation("cancel-undo", lambda run: active_rollback(run.world.cluster.view))
async def cancel(run):
    await run.stackd("rollback", "--cancel")


@migration_operation("rehearse")
async def rehearse(run):
    await run.stackd("rehearse", STACK)


@migration_operation("rehearse-bad")
async def rehearse_bad_branch(run):
    run.world.branches["bad"] = run.shape.files(run.release._replace(build=Build(99, "bad-migration")), run.world.program)
    await run.stackd("rehearse", STACK, "--ref", "bad")


@migration_operation("rehearse-failing-over", _is_undisturbed)
async def rehearse_failing_over(run):
    await rehearse(run)
    await _fail_over(run, active_rehearsal, lambda view: view.cluster.rehearsal.state == "restoring")
    await run.wait(3)
    await rehearse(run)
    await _fail_over(run, lambda view: view.cluster.rehearsal.state == "running", lambda view: not active_rehearsal(view))
