"""Chooses what `stackd sync --retry` tries again (design/releases). No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from stackd.base.errors import Refused
from stackd.base.time import Instant
from stackd.engine.state.model import Source
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.releases.holds import holds_of
from stackd.engine.state.sources.progress import stacks_of_source
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values.revision_kind import RevisionKind
from stackd.engine.state.view import View
from stackd.gitops.settings.file import SourceSettings
from stackd.gitops.settings.windows import next_opening
from stackd.manager.views.releases.results import changed_stacks


def stacks_to_retry(view: View, source: Source, commit: str, named: Collection[str]) -> set[str]:
    """Return the `named` stacks, or else those of `commit`, unless a later commit has asked for another release of them.

    A commit that concerns no stack is judged by all, so it retries all, except for a person's rollbacks of other commits.
    """
    holds = {hold.stack: hold for hold in holds_of(view, source)}
    own = {*stacks_of_source(view, source.name), *holds}
    stacks = set(named) or changed_stacks(view, source, commit)
    if not stacks:
        stacks = own - {hold.stack for hold in holds.values() if not hold.is_automatic and hold.commit != commit}
    if not named and source.hold is not None and source.hold.commit == commit and not source.hold.is_automatic:
        stacks |= {hold.stack for hold in holds.values() if hold.commit == commit}  # a person may go back over several commits
    commits = [row.label for row in revisions_of(view, source.name) if row.kind is RevisionKind.DEPLOYMENT]
    status = view.source_statuses.get(source.name)
    if status is not None and status.seen:
        commits.append(status.seen)
    if commit not in commits:
        return set()
    later = set(commits[commits.index(commit) :]) - {commit}

    def requesting_commit(stack: str) -> str:
        if stack in holds:
            return holds[stack].commit
        release = current_release(view, stack)
        return release.label if release is not None else ""

    is_newest = commit == commits[-1]
    return {stack for stack in stacks & own if is_newest or requesting_commit(stack) not in later}


def check_windows_open(view: View, settings: SourceSettings, stacks: Iterable[str], now: Instant) -> None:
    """Raise Refused if one of the deployed `stacks` is outside its deployment windows."""
    for stack in filter(None, map(view.stacks.get, sorted(stacks))):
        if next_opening(settings.rules_for(stack.name, stack.owner.file).windows, now) != now:
            message = f"cannot retry {stack.name}: its deployment window is closed"
            raise Refused("source.waits", message, hint="run the command again when the window is open")
