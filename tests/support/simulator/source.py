"""A simulated git source, with users who commit to it, change its URL and approve pruning.

The real `gitops` package handles each commit. This module independently checks that every stack removal was authorized.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from typing import Any

from stackd.base.errors import Retry, StackdError, Unavailable
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutSource
from stackd.engine.state.model import Event, Source
from stackd.engine.state.store import Changes
from stackd.engine.state.values import SYSTEM, PrincipalKind, SourceKind
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.watching.watcher import SourceWatcher
from tests.support.builders.live_manager import at_once
from tests.support.simulator.cluster import COMMAND_TIMEOUT_SECONDS, RETRY_DELAY_SECONDS, SimulatedCluster
from tests.support.simulator.loop import VirtualClock
from tests.support.simulator.spec_generator import GOOD_IMAGES, LAST_IMAGE, StackFile

NAME = "main"
REPOSITORIES = ("here", "there")
STACK_NAMES = ("infra", "proxy", "cron", "logs")

KINDS = {"commit": 6, "lost stack": 3, "moved": 2, "approval": 1}
"""Kinds of random user actions on the simulated git repository, with their relative weights."""

PAUSE_SECONDS = 5.0
"""Mean time between two user actions on the simulated git repository."""


class SimulatedSource:
    """A simulated git repository that the cluster deploys from. Random users commit to it, switch it between two URLs and
    approve stack removals; `counts` tallies these actions.
    """

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.counts: Counter[str] = Counter()
        self._cluster = cluster
        self._rng = cluster.make_rng("source")
        self._repository = REPOSITORIES[0]
        self._trees: dict[str, dict[str, str]] = {repository: {} for repository in REPOSITORIES}
        self._came_from: dict[str, str] = {}
        self._is_approved = False
        cluster.checker.observers.append(self._check_removals)

    async def keep_changing(self, seconds: float) -> None:
        """Perform random user actions on the simulated git repository for `seconds`. They start once the cluster has finished
        its simulated upgrade, and so supports them.
        """
        time = asyncio.get_running_loop().time
        end = time() + seconds
        while not self._is_upgraded():
            await asyncio.sleep(RETRY_DELAY_SECONDS)
        await self._put_source()
        while time() < end:
            (kind,) = self._rng.choices(list(KINDS), list(KINDS.values()))
            await self._change(kind)
            self.counts[kind] += 1
            await asyncio.sleep(self._rng.expovariate(1 / PAUSE_SECONDS))

    async def finish(self) -> None:
        """Commit a working version of every stack in the simulated git repository and deploy it, approving the removal of
        stacks that are no longer in it.
        """
        self._tree.update(dict.fromkeys(self._tree or STACK_NAMES[:1], LAST_IMAGE))
        await self._sync(approve=True)

    def _is_upgraded(self) -> bool:
        try:
            cluster = self._cluster.view.cluster
            return cluster is not None and cluster.feature_level >= FEATURE_LEVEL
        except Unavailable:
            return False

    async def _change(self, kind: str) -> None:
        match kind:
            case "commit":
                self._tree[self._rng.choice(STACK_NAMES)] = self._rng.choice(GOOD_IMAGES)
            case "lost stack" if self._tree:
                del self._tree[self._rng.choice(list(self._tree))]
            case "moved":
                self._repository = next(repository for repository in REPOSITORIES if repository != self._repository)
                await self._put_source()
        await self._sync(approve=kind == "approval")

    @property
    def _tree(self) -> dict[str, str]:
        """Return the image of each stack in the current repository."""
        return self._trees[self._repository]

    async def _put_source(self) -> None:
        source = Source(name=NAME, kind=SourceKind.GIT, location=f"https://git.test/{self._repository}")
        await self._cluster.submit(PutSource(source=source, principal=SYSTEM))

    async def _sync(self, *, approve: bool) -> None:
        """Have the current leader deploy from the simulated git repository, with a new poller each time, as after a restart.
        `approve` approves stack removals.
        """
        self._is_approved = approve
        while True:
            try:
                async with asyncio.timeout(COMMAND_TIMEOUT_SECONDS):
                    proposals = SourceDeployer(self._cluster.leader.writer, self._cluster.key, off_loop=at_once)
                    await SourceWatcher(NAME, self, proposals, VirtualClock()).sync_now(SyncOptions(approve_prune=approve))
                break
            except TimeoutError:
                pass
            except StackdError as error:
                if error.retry is Retry.NEVER:
                    raise
            await asyncio.sleep(RETRY_DELAY_SECONDS)
        self._is_approved = False
        self._came_from.update(dict.fromkeys(self._tree, self._repository))

    # The Origin interface.

    async def snapshot(self) -> SourceSnapshot:
        loaded = (StackFile(name, {"web": {"image": image}}).load() for name, image in sorted(self._tree.items()))
        return SourceSnapshot(label=f"{self._repository} {sorted(self._tree.items())}", stacks=tuple(loaded))

    async def changed(self) -> None:
        await asyncio.Event().wait()

    async def close(self) -> None:
        pass

    # Invariants.

    def _check_removals(self, past: View, _present: View, changes: Changes) -> None:
        """Check that each removed stack was deleted from its original repository, or that a user approved the removal."""
        gone = [stack for table, key in changes.deletes if table == "stacks" and (stack := past.stacks.get(key))]
        for name in (stack.name for stack in gone if stack.owner.source == NAME):
            is_deleted = self._came_from.get(name) == self._repository and name not in self._tree
            if not (is_deleted or self._is_approved or _was_removed_by_hand(name, changes.puts)):
                self._cluster.checker.findings.append(f"stack {name} was removed without a commit or an approval")


def _was_removed_by_hand(name: str, rows: Any) -> bool:
    events = (row for row in rows if isinstance(row, Event) and row.kind == "stack.removed" and row.subject == name)
    return any(event.principal.kind is not PrincipalKind.SOURCE for event in events)
