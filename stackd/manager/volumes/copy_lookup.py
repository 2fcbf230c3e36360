"""Finds the copy of a volume that a command means. A host that has joined again has the name of its former node."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.errors import Refused
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.departures import describe_host, is_outside_cluster


def only_copy(view: View, copies: Sequence[Volume], node: str) -> Volume:
    """Return the one of the copies that match a command's `--node`. A host name means the present member, if that has a copy.

    Raises Refused("volume.ambiguous").
    """
    if node:
        copies = [copy for copy in copies if not is_outside_cluster(view, copy)] or copies
    if len(copies) == 1:
        return copies[0]
    hostnames = [copy.hostname for copy in copies]
    places = []
    for copy in copies:
        place = describe_host(view, copy)
        if hostnames.count(copy.hostname) > 1:
            place += f" (ID {copy.node_id})"
        places.append(place)
    message = f"{copies[0].name} is on several nodes: {', '.join(sorted(places))}"
    raise Refused("volume.ambiguous", message, hint="choose a node with --node, by its name or ID")
