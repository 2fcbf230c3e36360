"""Snapshots of the cluster for the dashboard, and the deltas between them.

One snapshot is built for all viewers. Deltas are encoded as JSON, so the browser can use them directly and a forwarding manager
doesn't have to decode them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER
from stackd.api.views import View
from stackd.engine.state.values import UserRole

Table = Mapping[str, View]
DashboardSnapshot = Mapping[str, Table]
"""The cluster state that the web dashboard shows, as tables (services, tasks and so on) by name. An unchanged table or record
is the same object as in the previous snapshot, so changes are found by identity.
"""

KEYS: Mapping[str, Callable[[Any], str]] = {
    "clusters": lambda view: view.cluster_id,
    "problems": lambda view: f"{view.kind} {view.subject} {view.what}",
    "sources": lambda view: view.name,
    "stacks": lambda view: view.name,
    "services": lambda view: view.name,
    "tasks": lambda view: view.id,
    "nodes": lambda view: view.id,
    "volumes": lambda view: f"{view.name} {view.node_id}",
    "revisions": lambda view: view.id,
    "events": lambda view: str(view.seq),
}
"""For each dashboard table, the function that returns a row's unique key. Must match the dashboard's `store.js`."""

EVENTS_SHOWN = 300
REVISIONS_SHOWN = 50


class DashboardDelta(Message, frozen=True, kw_only=True):
    """A dashboard update, as a JSON object: new or changed records under each table's name, and removed keys under "gone". The
    first update has all records and sets "whole". An empty update is sent as a keepalive.
    """

    news: bytes


WATCH_DASHBOARD = Streaming("Control.Picture", Empty, DashboardDelta, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)
LAST_DASHBOARD = Unary(
    "Control.LastPicture", Empty, DashboardDelta, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER, local=True
)
"""Returns all that one manager knows, for a cluster without a leader. Its "lost" field says how old that is."""

DASHBOARD_METHODS = methods_in(globals())


def build_table(name: str, views: Iterable[View], before: DashboardSnapshot) -> Table:
    """Build the web dashboard's table `name` as an ordered mapping from key to row. Rows that are unchanged since the snapshot
    `before` reuse its objects, so that changes can be found by identity.
    """
    known, key_of = before.get(name, {}), KEYS[name]
    found: dict[str, View] = {}
    is_new = False
    for view in views:
        key = key_of(view)
        old = known.get(key)
        found[key] = view if old is None or (old is not view and old != view) else old
        is_new = is_new or found[key] is not old
    return found if is_new or len(found) != len(known) else known


def update_table(known: Table, views: Mapping[str, View | None]) -> Table:
    """Return a copy of the web dashboard's table `known` with the rows in `views` added or replaced, where None deletes a row.
    Return `known` itself if nothing changes.
    """
    changed = {key: view for key, view in views.items() if known.get(key) != view}
    if not changed:
        return known
    found = dict(known)
    for key, view in changed.items():
        if view is None:
            del found[key]
        else:
            found[key] = view
    return found


def snapshot_delta(before: DashboardSnapshot, after: DashboardSnapshot) -> dict[str, Any]:
    """Return the update to send to dashboard viewers: the rows that changed between two snapshots of the cluster, by table, and
    the removed keys under "gone". It is empty if nothing has changed.
    """
    delta: dict[str, Any] = {}
    gone: dict[str, list[str]] = {}
    for name, rows in after.items():
        known = before.get(name, {})
        if known is rows:
            continue
        if updated := [record for key, record in rows.items() if known.get(key) is not record]:
            delta[name] = updated
        if removed := [key for key in known if key not in rows]:
            gone[name] = removed
    return delta | ({"gone": gone} if gone else {})
