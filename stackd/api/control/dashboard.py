"""The whole cluster as records that a page shows, and of a change only what is new or gone.

A picture is made once for all who watch, and what is told of it is JSON: a page takes it as it is, and whoever carries it on
need not read it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from stackd.api.rpc.method import Empty, Message, Streaming, methods_in
from stackd.api.views import View
from stackd.engine.state.values import UserRole

Table = Mapping[str, View]
Picture = Mapping[str, Table]
"""By the name of the table. What hasn't changed is the same object as in the picture before."""

KEYS: Mapping[str, Callable[[Any], str]] = {
    "clusters": lambda view: view.cluster_id,
    "problems": lambda view: f"{view.kind} {view.subject} {view.what}",
    "sources": lambda view: view.name,
    "stacks": lambda view: view.name,
    "services": lambda view: view.name,
    "tasks": lambda view: view.id,
    "nodes": lambda view: view.id,
    "revisions": lambda view: view.id,
    "events": lambda view: str(view.seq),
}
"""The tables of a picture, and what their records are known by; the page's `store.js` has the same."""

EVENTS_SHOWN = 300
REVISIONS_SHOWN = 50


class PictureNews(Message, frozen=True, kw_only=True):
    """A JSON object: under a table's name its records that are new, under "gone" the keys that aren't there any more. The first
    one has everything, and "whole". An empty one comes where nothing is new for a while."""

    news: bytes


PICTURE = Streaming("Control.Picture", Empty, PictureNews, needs=UserRole.VIEWER)

PICTURE_METHODS = methods_in(globals())


def table(name: str, views: Iterable[View], before: Picture) -> Table:
    """The records by key, in their order."""
    known, key_of = before.get(name, {}), KEYS[name]
    found: dict[str, View] = {}
    is_new = False
    for view in views:
        key = key_of(view)
        old = known.get(key)
        found[key] = view if old is None or (old is not view and old != view) else old
        is_new = is_new or found[key] is not old
    return found if is_new or len(found) != len(known) else known


def amended(known: Table, views: Mapping[str, View | None]) -> Table:
    """The table with these records, and without those that are None; `known` itself if that changes nothing."""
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


def news(before: Picture, after: Picture) -> dict[str, Any]:
    """What a page that shows `before` has to be told to show `after`; empty if there is nothing to tell."""
    told: dict[str, Any] = {}
    gone: dict[str, list[str]] = {}
    for name, rows in after.items():
        known = before.get(name, {})
        if known is rows:
            continue
        if fresh := [record for key, record in rows.items() if known.get(key) is not record]:
            told[name] = fresh
        if left := [key for key in known if key not in rows]:
            gone[name] = left
    return told | ({"gone": gone} if gone else {})
