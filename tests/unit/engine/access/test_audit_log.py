"""Tests of the audit log's retention, bounds and cost."""

from __future__ import annotations

import pytest

from stackd.base.time import DAY, Instant
from stackd.engine.admit.inputs import RecordAction, Rejected, UpdateCluster
from stackd.engine.state.draft import EVENTS_MAX
from stackd.engine.state.events import audit
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.unit.engine.step_cost_support import Lookups

ANN, BOB = (Principal(kind=PrincipalKind.CERTIFICATE, name=name) for name in ("ann", "bob"))


def act(cluster: ToyCluster, principal: Principal, count: int = 1, message: str = "done") -> None:
    cluster.submit(*(RecordAction(kind="test", subject=str(n), message=message, principal=principal) for n in range(count)))


def flush_ring(cluster: ToyCluster) -> None:
    act(cluster, SYSTEM, EVENTS_MAX)


def subjects(cluster: ToyCluster, principal: Principal, after: int = 0) -> list[str]:
    return [event.subject for event in audit.audit_events_after(cluster.view, after) if event.principal == principal]


def test_audit_events_keep_their_order_through_many_other_events_and_a_snapshot() -> None:
    cluster = ToyCluster()
    for principal in (ANN, BOB, ANN):
        act(cluster, principal)
    before = audit.audit_events_after(cluster.view, 0)
    flush_ring(cluster)
    cluster.restore()
    act(cluster, BOB)
    found = audit.audit_events_after(cluster.view, 0)
    assert (found[:3], len(found)) == (before, 4)
    assert audit.audit_events_after(cluster.view, before[1].seq) == found[2:]
    assert len(cluster.view.events_after(0)) == EVENTS_MAX


def test_audit_entries_hold_a_repeated_value_once_also_after_a_snapshot() -> None:
    cluster = ToyCluster()
    act(cluster, ANN, 3, message="the same message")
    flush_ring(cluster)
    for _ in range(2):
        events = [entry.event for entry in cluster.view.audit_entries.values()]
        assert len(events) == 3
        assert len({(id(event.principal), id(event.kind), id(event.message)) for event in events}) == 1
        cluster.restore()


def test_full_audit_log_drops_the_oldest_entries_of_the_busiest_principal(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "ENTRIES_MAX", 10)
    cluster = ToyCluster()
    act(cluster, ANN, 3)
    act(cluster, BOB, 100)
    flush_ring(cluster)
    assert subjects(cluster, ANN) == ["0", "1", "2"]
    assert subjects(cluster, BOB) == [str(n) for n in range(93, 100)]


@pytest.mark.parametrize("days", [None, 7, 365])
def test_audit_entries_are_hidden_and_deleted_after_the_retention(days: int | None) -> None:
    cluster = ToyCluster()
    cluster.submit(UpdateCluster(principal=SYSTEM, audit_days=days))
    act(cluster, ANN, audit.EXPIRED_MAX + 1)
    flush_ring(cluster)
    cluster.now = Instant(cluster.now + (days or 90) * DAY)
    act(cluster, SYSTEM)
    assert len(subjects(cluster, ANN)) == audit.EXPIRED_MAX + 1
    cluster.now = Instant(cluster.now + 1)
    act(cluster, SYSTEM)
    assert (subjects(cluster, ANN), len(cluster.view.audit_entries)) == ([], 1)
    act(cluster, SYSTEM)
    assert (len(cluster.view.audit_entries), len(cluster.view.audit_queues)) == (0, 0)


@pytest.mark.parametrize("days", [-1, 0, audit.DAYS_MAX + 1, 2**62])
def test_audit_retention_out_of_range_is_rejected(days: int) -> None:
    reply = ToyCluster().submit(UpdateCluster(principal=TEST_USER, audit_days=days))
    assert isinstance(reply, Rejected)
    assert reply.code == "cluster.setting"


def test_long_audit_message_is_truncated_in_bytes() -> None:
    cluster = ToyCluster()
    act(cluster, ANN, message=f"exec of {'🙂' * 1000} end")
    flush_ring(cluster)
    (event,) = audit.audit_events_after(cluster.view, 0)
    assert len(event.message.encode()) <= audit.MESSAGE_BYTES
    assert (event.message[:8], event.message[-4:]) == ("exec of ", " end")


def test_recording_an_event_does_not_scan_a_full_audit_log(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audit, "ENTRIES_MAX", 500)
    lookups, cluster = Lookups(monkeypatch), ToyCluster(checked=False)
    act(cluster, ANN, 2 * EVENTS_MAX)
    cluster.store.view.flush_indexes()
    assert lookups.of(lambda: act(cluster, ANN)) < 100
