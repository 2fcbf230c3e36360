"""The problems of a cluster that differs from its cluster file."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from stackd.api.views import ACT, KNOW, ProblemView
from stackd.engine.state.declared_entries import drifted_entries, managing_source, revoked_users, unbound_nodes
from stackd.engine.state.view import View

UNBOUND = "unbound-node"


def cluster_file_problems(view: View) -> Iterator[ProblemView]:
    """Yield the declared nodes that are missing, and the entries that were changed by hand."""
    if (source := managing_source(view)) is None:
        return
    problem, revoked = partial(ProblemView, source=source.name), {f"users.{name}" for name in revoked_users(view)}
    for one in unbound_nodes(view):
        join, bind = f"stackd cluster join-token {one.role} --node {one.name}", f"stackd node update --bind {one.name} NODE"
        yield problem(
            level=ACT,
            kind=UNBOUND,
            subject=one.name,
            what=f"the node {one.name} of the cluster file is missing",
            why="no node is bound to its entry",
            next=f"run `{join}` to add a host, or `{bind}` if it has joined",
        )
    for path in sorted({*revoked, *drifted_entries(view)}):
        yield problem(
            level=ACT if path in revoked else KNOW,
            kind="drift",
            subject=path,
            what=f"{path} differs from the cluster file",
            why="the user was revoked, but a rebuild would add it again" if path in revoked else "it was changed by hand",
            next="remove the entry" if path in revoked else f"edit the file to keep this, or run `stackd sync {source.name}`",
        )
