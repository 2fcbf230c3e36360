"""Recognizes an empty commit that directly follows one which was rolled back automatically."""

from __future__ import annotations

from stackd.engine.state.model import Revision
from stackd.engine.state.sources.stack_promotion import newest_commit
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
    if not await snapshot.has_files_of(_previous_commit(view, newest, snapshot.label)):
        return ""  # it takes back a commit that was never deployed, such as one whose build has failed
    rejected = max(holds, key=lambda hold: (hold.commit == newest.label, hold.at)).commit
    if await snapshot.has_files_of(newest.label) and await snapshot.has_files_of(rejected):
        return rejected
    return ""


def _previous_commit(view: View, deployed: Revision, commit: str) -> str:
    """Return the commit that a source has read before `commit`, whether or not it was `deployed`."""
    commits = [deployed.label]
    if (status := view.source_statuses.get(deployed.source)) is not None:
        commits += (passed.commit for passed in status.passed if passed.at > deployed.created_at)
        commits.append(status.seen)
    return next(other for other in reversed(commits) if other not in ("", commit))
