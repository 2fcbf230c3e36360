"""A live manager that syncs from a given reader, with a record of what its source has submitted."""

from __future__ import annotations

import asyncio
from contextlib import asynccontextmanager

from stackd.engine.admit.inputs import Applied
from stackd.engine.state.status import SourceStatus
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.watching.watcher import SourceWatcher
from tests.support.builders.live_manager import LiveManager, at_once
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.sources import until


class SyncedCluster(SourceDeployer):
    """The real deployer of the source `infra`.

    `deployed` and `pruned` have an item for each accepted command, and `reports` one for each stored result of a poll.
    """

    def __init__(self, manager: LiveManager, provider) -> None:
        super().__init__(manager.writer, manager.key, off_loop=at_once)
        self.manager = manager
        self.watcher = SourceWatcher("infra", provider, self, manager.clock)
        self.deployed = []
        self.pruned = []
        self.reports = []
        manager.writer.listen(self._notice_reports)

    @property
    def stacks(self) -> set[str]:
        return set(self.manager.view.stacks)

    async def carry_out(self, decision, options):
        reply = await super().carry_out(decision, options)
        if isinstance(reply, Applied):
            self.deployed.append(decision.selection.snapshot)
            self.pruned.append(decision.outcome.command.prune)
        return reply

    def _notice_reports(self, changes) -> None:
        self.reports += (row for row in changes.puts if isinstance(row, SourceStatus) and row.at == changes.now)


@asynccontextmanager
async def synced_cluster(provider):
    """Provide a cluster whose source polls only on request. A test's exception isn't wrapped in a group."""
    try:
        async with LiveManager().running() as manager:
            await PlannedSource(manager, "infra").add()
            yield SyncedCluster(manager, provider)
    except ExceptionGroup as group:
        raise group.exceptions[0] from group


@asynccontextmanager
async def polling_cluster(provider):
    """Provide a cluster whose sync loop runs, after its first poll."""
    async with synced_cluster(provider) as cluster:
        loop = asyncio.create_task(cluster.watcher.run())
        try:
            await until(lambda: bool(cluster.reports))
            yield cluster
        finally:
            loop.cancel()
            await asyncio.gather(loop, return_exceptions=True)
