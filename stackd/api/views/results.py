"""The view of what a service runs after a failed release, and the words in which every report says so."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from stackd.api.views.base import View

_NAMES_MAX = 10

_VERSIONS = {
    "new": "on the new version",
    "previous": "on the previous version",
    "both": "on both versions",
    "nothing": "not running",
}
_UPDATES = {"proceeds": "still being updated", "returns": "returning to the previous version"}


class ServiceResultView(View, frozen=True, kw_only=True):
    """A service of a failed release.

    - `runs`: new | previous | both | nothing; unchanged if the release has left its program alone; job for a job.
    - `update`: proceeds or returns while it changes by itself, towards the failed release or away from it; waits if it may
      change later, and `obstacle` says what holds it up; otherwise "".
    - `may_be_down`: the release has changed it, and it has no task that is known to work, although it should.
    """

    service: str
    stack: str
    runs: str
    update: str = ""
    obstacle: str = ""
    may_be_down: bool = False

    @property
    def is_changing(self) -> bool:
        return self.update in _UPDATES


def describe_services(results: Sequence[ServiceResultView]) -> list[str]:
    """Return the clauses that say what the changed services run, and which of them may yet change."""
    return [*describe_versions(results, _VERSIONS), *describe_updates(results)]


def describe_versions(results: Sequence[ServiceResultView], kinds: Iterable[str]) -> list[str]:
    """Return a clause for each of these values of `runs`. A service that is changing has no version to report yet."""
    clauses = []
    for kind in kinds:
        names = [result.service for result in results if result.runs == kind and not result.is_changing]
        if names:
            clauses.append(f"{_VERSIONS[kind]}: {_enumerate(names)}")
    return clauses


def describe_updates(results: Sequence[ServiceResultView]) -> list[str]:
    """Return the clauses that name the services whose update hasn't ended."""
    clauses = []
    for update, words in _UPDATES.items():
        if names := [result.service for result in results if result.update == update]:
            clauses.append(f"{words}: {_enumerate(names)}")
    if waiting := [f"{result.service} ({result.obstacle})" for result in results if result.update == "waits"]:
        clauses.append(f"may yet change: {_enumerate(waiting)}")
    return clauses


def _enumerate(names: Sequence[str]) -> str:
    text = ", ".join(names[:_NAMES_MAX])
    if len(names) > _NAMES_MAX:
        text += f" and {len(names) - _NAMES_MAX} more"
    return text
