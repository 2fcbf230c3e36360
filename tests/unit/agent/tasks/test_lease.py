"""The node's lease: renewal, expiry, and its state after a restart."""

from __future__ import annotations

from stackd.agent.tasks.lease import UNLIMITED, Lease, LeaseRecord
from stackd.base.time import SECOND, Duration


def at(seconds: float) -> Duration:
    return Duration(round(seconds * SECOND))


def a_lease(since: float, lasts: float, boot: str = "boot-1") -> Lease:
    lease = Lease(boot)
    lease.grant(lease.begin_heartbeat(at(since)), at(lasts))
    return lease


def test_nodes_lease_to_run_tasks_is_expired_until_a_manager_acknowledges_a_heartbeat() -> None:
    lease = Lease("boot-1")
    lease.begin_heartbeat(at(0))
    assert lease.remaining(at(0)) == 0


def test_nodes_lease_to_run_tasks_counts_from_when_the_acknowledged_heartbeat_was_sent() -> None:
    lease = a_lease(since=10, lasts=20)
    assert lease.remaining(at(25)) == at(5)
    assert lease.remaining(at(30)) == lease.remaining(at(31)) == 0


def test_lease_renewal_without_a_duration_keeps_the_previous_duration() -> None:
    lease = a_lease(since=10, lasts=20)
    lease.grant(lease.begin_heartbeat(at(15)))
    assert lease.remaining(at(15)) == at(20)


def test_late_heartbeat_acknowledgement_does_not_shorten_the_nodes_lease_to_run_tasks() -> None:
    lease = a_lease(since=0, lasts=20)
    first, second = lease.begin_heartbeat(at(10)), lease.begin_heartbeat(at(15))
    lease.grant(second)
    lease.grant(first)
    assert lease.remaining(at(15)) == at(20)


def test_lease_ignores_a_renewal_for_an_unknown_heartbeat() -> None:
    lease = Lease("boot-1")
    lease.grant(7, at(1000))
    assert lease.remaining(at(0)) == 0


def test_lease_with_duration_zero_never_expires() -> None:
    assert a_lease(since=0, lasts=0).remaining(at(1e9)) == UNLIMITED


def test_agent_restart_does_not_change_when_the_nodes_heartbeat_lease_expires() -> None:
    noted = a_lease(since=10, lasts=20).record
    assert Lease("boot-1", noted).remaining(at(25)) == at(5)
    assert Lease("boot-1", noted).remaining(at(40)) == 0


def test_nodes_heartbeat_lease_can_be_renewed_after_an_agent_restart() -> None:
    lease = Lease("boot-1", a_lease(since=10, lasts=20).record)
    lease.grant(lease.begin_heartbeat(at(40)), at(15))
    assert lease.remaining(at(40)) == at(15)


def test_reboot_expires_the_nodes_heartbeat_lease() -> None:
    assert Lease("boot-2", a_lease(since=10, lasts=20).record).remaining(at(1)) == 0


def test_saved_heartbeat_lease_is_ignored_if_the_boot_id_is_unknown() -> None:
    assert Lease("", LeaseRecord("", at(10), at(20))).remaining(at(11)) == 0
