"""The warnings of a plan about tasks that will run behind a blocked path between nodes. Read-only."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.api.views import WarningView
from stackd.engine.schedule.path_ranks import badly_connected_nodes
from stackd.engine.state.view import View
from stackd.manager.views.placements import describe_placement

_HINT = "open the path between the nodes as `stackd status` explains; until then, some connections of these tasks fail"


def blocked_placement_warnings(after: View, services: Iterable[str]) -> Iterator[WarningView]:
    """Yield a warning if any of the named services has tasks on badly connected nodes after a change."""
    places = {}
    for service in filter(None, map(after.service_named, services)):
        if (row := after.specs.get(service.spec)) is None:
            continue
        bad = badly_connected_nodes(after, service, row.spec)
        if nodes := frozenset(node for node in after.ledger.live_tasks_by_node(service.id) if node in bad):
            places[service.name] = nodes
    if places:
        yield WarningView(
            message=f"tasks will run where other nodes cannot reach them: {describe_placement(after, places)}", hint=_HINT
        )
