"""The messages about mirrored volumes (design/mirrors). Each is complete, and replaces the previous one.

The leader sends `MirrorAssignments` at the start of a session, even if there are none, and after each change. A node sends no
`MirrorReports` before that, so neither side surprises a peer of the previous release.
"""

from __future__ import annotations

from stackd.base.records import Record
from stackd.engine.state.values.mirrors import MirrorAssignment, MirrorReport

MIRRORS_FEATURE = "knows-mirrors"
"""Feature flag of nodes that understand these messages. `NodeDescription.mirror_support` says whether one can hold a copy."""


class MirrorAssignments(Record, tag="mirror-assignments"):
    mirrors: tuple[MirrorAssignment, ...] = ()


class MirrorReports(Record, tag="mirror-reports"):
    """A report for each mirror of which the node has stored an order, also if the leader hasn't named it."""

    reports: tuple[MirrorReport, ...] = ()
    unknown: tuple[str, ...] = ()
    """The mirrors of which it has a copy but no report yet, as before its first look. The list is incomplete for these."""
