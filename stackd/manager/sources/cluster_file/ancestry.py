"""Keeps an old commit from giving back what a later one took away. Resetting a branch needs no signing key."""

from __future__ import annotations

from stackd.engine.state.sources.cluster_file_entries import declaration, declared_commit
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot


async def is_unapproved_rewrite(view: View, name: str, snapshot: SourceSnapshot) -> bool:
    """Return True if a commit of the managing source neither descends from the deployed one nor is approved by an admin."""
    source = view.sources.get(name)
    if source is None or not source.manages_cluster or not declaration(view).owned:
        return False
    deployed = declared_commit(view)
    if snapshot.label in (deployed, source.approval and source.approval.commit):
        return False
    return snapshot.descends_from is None or not await snapshot.descends_from(deployed)
