"""The problems of a cluster that differs from its cluster file."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from stackd.api.views import ACT, KNOW, ProblemView
from stackd.engine.state.sources.cluster_file_entries import drifted_entries, managing_source, unbound_nodes
from stackd.engine.state.view import View
from stackd.spec.cluster_file.keys import split_path

UNBOUND = "unbound-node"


def cluster_file_problems(view: View) -> Iterator[ProblemView]:
    """Yield the declared nodes that are missing, and the entries that were changed by hand."""
    if (source := managing_source(view)) is None:
        return
    problem = partial(ProblemView, source=source.name)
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
    for path in drifted_entries(view):
        section, name = split_path(path)
        is_revoked = section == "users" and name not in view.users
        yield problem(
            level=ACT if is_revoked else KNOW,
            kind="drift",
            subject=path,
            what=f"{path} differs from the cluster file",
            why="the user was revoked, but a rebuild would add it again" if is_revoked else "it was changed by hand",
            next=drift_hint(source.name),
        )


def drift_hint(source: str) -> str:
    return f"commit the same change, so that a rebuild has it too; an admin's `stackd sync {source}` undoes it"
