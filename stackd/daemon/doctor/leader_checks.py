"""The findings of `stackd doctor` on a node that has no leader. Pure."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.node import LocalNodeView, LocalTasks
from stackd.daemon.doctor.finding import Finding, Level

_BY_STATE = {
    "locked": ("this manager is locked", "run `stackd cluster unlock`"),
    "manager": (
        "this manager reaches no leader; unless an election is in progress, the quorum is lost",
        "start or reconnect more than half of the managers; `stackd cluster info` shows which ones are missing",
    ),
    "worker": (
        "this node reaches no leader, so it is cut off or the managers have lost their quorum",
        "run `stackd cluster info` on a manager",
    ),
}


def check_leader(node: LocalNodeView, tasks: LocalTasks) -> Iterator[Finding]:
    """Yield a warning if the node has no leader, and one for each task that can't start without one."""
    if node.state == "excluded":
        yield Finding(name="leader", level=Level.WARNING, message=node.message)
    if tasks.connected or node.state not in _BY_STATE:
        return
    message, remedy = _BY_STATE[node.state]
    yield Finding(name="leader", level=Level.WARNING, message=f"{message} (waiting for: {node.message})", remedy=remedy)
    for task in (one for one in tasks.items if one.waits):
        yield Finding(name="tasks", level=Level.WARNING, message=f"{task.name} waits for a leader: {task.waits}")
