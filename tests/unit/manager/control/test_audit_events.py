"""Tests of the audit log as the Control service exposes it."""

from __future__ import annotations

from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.api.control.service import EVENTS, SYNC, EventsRequest, SyncRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import PutSource, RaiseLevel, RecordAction
from stackd.engine.state.draft import EVENTS_MAX
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, SourceKind
from tests.support.builders.live_manager import ANN, LiveManager, play


async def audit_log(manager: LiveManager) -> list[tuple[str, str]]:
    return [(one.principal, one.message) async for one in manager.calls.stream(EVENTS, EventsRequest(audit=True), ANN)]


def test_audit_retention_change_is_audited_and_kept_after_ordinary_events_are_evicted() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        assert (await manager.calls.call(UPDATE_CLUSTER, ClusterRequest(audit_days=7), ANN)).audit_days == 7
        await manager.writer.execute(*[RecordAction(kind="test", subject="", message="", principal=SYSTEM)] * EVENTS_MAX)
        assert ("local-user:ann", "audit log retention changed from 90 to 7 days") in await audit_log(manager)

    play(story)


def test_manual_git_sync_is_audited_with_the_user_unless_it_only_polls_for_commits() -> None:
    async def story(manager: LiveManager) -> None:
        await manager.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="/repo"), principal=SYSTEM))
        await manager.calls.call(SYNC, SyncRequest(source="main", only_news=True), ANN)
        await manager.calls.call(SYNC, SyncRequest(approve_prune=True), ANN)
        assert await audit_log(manager) == [("local-user:ann", "sync requested; pruning approved")]

    play(story)
