"""The problem of paths between nodes that lose large packets (`net.probes.sizes`). Read-only."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from stackd.api.views import ProblemView
from stackd.engine.state.node_addresses import host_of
from stackd.engine.state.values import NarrowSender, NodeState
from stackd.engine.state.view import View
from stackd.manager.core.local_problems import narrow_path_problem
from stackd.manager.core.lookup import node_name


class _NarrowPath(NamedTuple):
    receiver: str
    sender: str
    sizes: NarrowSender


def narrow_path_problems(view: View) -> Iterator[ProblemView]:
    """Yield one problem, for the narrowest path, because the setting that cures it cures the others too."""
    paths = list(_narrow_paths(view))
    if not paths:
        return
    worst = min(paths, key=lambda path: (path.sizes.passing_bytes, path.receiver, path.sender))
    other_pairs = len({frozenset((path.receiver, path.sender)) for path in paths}) - 1
    yield narrow_path_problem(worst.receiver, worst.sender, worst.sizes, other_pairs)


def _narrow_paths(view: View) -> Iterator[_NarrowPath]:
    ready = view.nodes_in(NodeState.READY)
    reported = [(status, sizes) for status in ready for report in status.description.paths for sizes in report.narrow]
    if not reported:
        return
    senders = {host_of(status): status for status in ready}
    for receiver, sizes in reported:
        if (sender := senders.get(sizes.host)) is not None:
            yield _NarrowPath(node_name(view, receiver.id), node_name(view, sender.id), sizes)
