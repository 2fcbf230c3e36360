"""The steps of a deployment, from the push to the result. No I/O."""

from __future__ import annotations

from collections.abc import Set

from msgspec.structs import replace

from stackd.api.control.applications import CommitStepView
from stackd.api.control.history import HistoryEntryView
from stackd.api.control.revisions import EndingView, RevisionView
from stackd.base.formatting import format_short_duration
from stackd.engine.state.model.builds import BuildState
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.view import View
from stackd.manager.views.releases.results import stacks_running

_DEPLOYS = {
    "rolling": ("progress", "running"),
    "paused": ("idle", "paused"),
    "failed": ("bad", "failed"),
    "rolled_back": ("bad", "failed"),
    "refused": ("bad", "refused"),
    "superseded": ("idle", "overtaken"),
}
_RESULTS = {
    "rolled_back": ("warn", "rolled back"),
    "failed": ("bad", "failed"),
    "refused": ("idle", "not deployed"),
    **dict.fromkeys(("rolling", "paused", "waiting"), ("idle", "to come")),
}


def steps_of(view: View, entry: RevisionView, stacks: Set[str], whole: HistoryEntryView | None) -> tuple[CommitStepView, ...]:
    """Return the steps of a revision. `stacks` are those of its source that the reader may see.

    `whole` is its entry in the history, which decides if the commit was deployed in several revisions or only in part.
    """
    ending = entry.ending or EndingView(state=entry.result)
    if whole is not None and whole.revisions:
        ending = EndingView(state="converged" if whole.is_partial else whole.state, earlier_state=whole.earlier_state)
        left = tuple(line.stack for line in whole.stacks if line.state != "converged")
        entry = replace(entry, left=left, duration_seconds=whole.duration_seconds)
    steps = {
        "Push" if entry.source else "Apply": ("ok", entry.commit[:7]),
        "Build": _build(view, entry, stacks),
        "Deploy": _deploy(entry, ending.earlier_state or ending.state),
        "Result": _result(view, entry, ending.state, stacks),
    }
    return tuple(CommitStepView(name=name, status=step[0], text=step[1]) for name, step in steps.items() if step is not None)


def _build(view: View, entry: RevisionView, stacks: Set[str]) -> tuple[str, str] | None:
    states = {build.state for build in entry.builds}
    if "building" in states:
        return "progress", "running"
    if "waiting" in states:
        return "decision", "waiting"
    if states:
        return "bad", "failed"
    if seconds := sum(phase.seconds for phase in entry.phases if phase.name == "build"):
        return "ok", format_short_duration(seconds)
    built = (build for build in builds_of(view, entry.source) if build.state is BuildState.BUILT)
    if any(build.commit == entry.commit and build.stack in stacks for build in built):
        return "ok", "done"
    return None


def _deploy(entry: RevisionView, result: str) -> tuple[str, str]:
    if result != "converged":
        return _DEPLOYS.get(result, ("idle", "not started"))
    if entry.left:
        return "idle", "partly done"
    return "ok", format_short_duration(entry.duration_seconds or 0)


def _result(view: View, entry: RevisionView, result: str, stacks: Set[str]) -> tuple[str, str]:
    if result == "converged":
        if entry.left:
            return "idle", "partly deployed"
        return "ok", "live" if stacks_running(view, entry.source, entry.commit, stacks) else "succeeded"
    if result not in ("failed", "rolled_back") and any(build.state == "failed" for build in entry.builds):
        return "idle", "not deployed"
    return _RESULTS.get(result, ("idle", "overtaken"))
