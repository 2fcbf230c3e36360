"""Turns "no leader" into an account of the lost quorum, for `status` and `cluster info`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from stackd.api.cluster import QUORUM, QuorumResponse
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError, Unavailable
from stackd.cli.core.invocation import Daemon

NO_LEADER = "manager.no_leader"

LOST_QUORUM_HINT = (
    "if this persists, restore the unreachable managers; only if they are permanently lost, see "
    "`stackd cluster force-new --help` and docs/operations/recovery.md#a-lost-quorum"
)


@contextmanager
def explain_lost_quorum(daemon: Daemon) -> Iterator[None]:
    """Replace an error about a missing leader, if the manager that has answered reaches too few others."""
    try:
        yield
    except Unavailable as error:
        if error.code == NO_LEADER and (message := _ask_manager(daemon)):
            raise Unavailable(NO_LEADER, message, hint=LOST_QUORUM_HINT) from error
        raise


def _ask_manager(daemon: Daemon) -> str:
    try:
        return _describe_loss(daemon.call(QUORUM, Empty()))
    except StackdError:  # the user is limited to some stacks
        return ""


def _describe_loss(quorum: QuorumResponse) -> str:
    """Describe a lost quorum, or return "" if enough managers are connected for an election."""
    reached = quorum.voters - len(quorum.unreachable)
    if 2 * reached > quorum.voters:
        return ""
    missing = ", ".join(quorum.unreachable)
    message = f"the cluster has no quorum: this manager reaches {reached} of {quorum.voters} managers, but not {missing}"
    if not quorum.fenced_services:
        return f"{message}; tasks keep running"
    return f"{message}; nodes without a leader stop {', '.join(quorum.fenced_services)}, and keep their other tasks running"
