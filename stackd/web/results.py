"""Adds a `verdict` to each entry, revision and release that the page shows, in the words of `stackd history`. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import msgspec

from stackd.api.control.applications import Deployment
from stackd.api.control.history import HistoryEntryView, describe_result, entry_of_revision
from stackd.api.control.releases import ReleaseList
from stackd.api.control.revisions import RevisionView
from stackd.api.control.service import Revisions

JsonObject = dict[str, Any]

_STATUS_OF_STATE = {"converged": "ok", "rolling": "progress", "rolled_back": "warn", "failed": "bad", "refused": "bad"}


class Verdict(msgspec.Struct, frozen=True):
    """A result as a badge. `status` is ok | progress | warn | bad | idle."""

    status: str
    text: str


def verdict_of(entry: HistoryEntryView) -> Verdict:
    return Verdict(_status_of(entry), describe_result(entry))


def _status_of(entry: HistoryEntryView) -> str:
    builds = {build.state for build in entry.builds}
    if entry.earlier_state:
        return "warn"
    if "failed" in builds:
        return "bad"
    if "building" in builds and entry.state in ("waiting", "converged"):
        return "progress"
    if entry.is_partial and entry.state != "refused":
        return "warn"
    return _STATUS_OF_STATE.get(entry.state, "idle")


def history_with_verdicts(history: Revisions) -> JsonObject:
    entries = None if history.entries is None else list(map(_entry, history.entries))
    return {"items": revisions_with_verdicts(history.items), "entries": entries}


def deployment_with_verdicts(deployment: Deployment) -> JsonObject:
    return {
        **msgspec.structs.asdict(deployment),
        "items": revisions_with_verdicts(deployment.items),
        "releases": revisions_with_verdicts(deployment.releases),
        "entry": None if deployment.entry is None else _entry(deployment.entry),
    }


def releases_with_verdicts(releases: ReleaseList) -> JsonObject:
    return {**msgspec.structs.asdict(releases), "items": revisions_with_verdicts(releases.items)}


def revisions_with_verdicts(revisions: Iterable[RevisionView]) -> list[JsonObject]:
    return [{**msgspec.structs.asdict(revision), "verdict": verdict_of(entry_of_revision(revision))} for revision in revisions]


def _entry(entry: HistoryEntryView) -> JsonObject:
    return {**msgspec.structs.asdict(entry), "verdict": verdict_of(entry)}
