"""Recognizes an empty commit that directly follows one which was rolled back automatically."""

from __future__ import annotations

from stackd.engine.state.stack_promotion import newest_commit
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot


async def repeated_commit(view: View, name: str, snapshot: SourceSnapshot) -> str:
    """Return the rolled back commit since which no file has changed, or "". A commit that was deployed repeats nothing."""
    source = view.sources.get(name)
    if source is None or snapshot.has_files_of is None:
        return ""
    holds = [hold for hold in source.held_stacks if hold.is_automatic]
    if not holds or (newest := newest_commit(view, name)) is None or newest.label == snapshot.label:
        return ""
    rejected = max(holds, key=lambda hold: (hold.commit == newest.label, hold.at)).commit
    if await snapshot.has_files_of(newest.label) and await snapshot.has_files_of(rejected):
        return rejected
    return ""
