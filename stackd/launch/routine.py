"""Tells the findings that a person should read from the routine ones, which fold into one line.

Only what is listed here is routine, so the finding of a new rule is shown.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.launch.findings import NO, NONE, YES, Finding, Kind

_ANY = ""

_PROPOSALS = {
    "behind": (YES, "releases"),
    "build": (NONE, "variables"),
    "close": (YES, "ports"),
    "env": (YES, "variables"),
    "forwarded": (YES, "proxies"),
    "http": (YES, "proxies"),
    "omit": (NO, "proxies"),
    "port": (_ANY, "ports"),
    "public_ports": (YES, "ports"),
    "read-only": (YES, "mounts"),
    "ready": (_ANY, "releases"),
    "restart": (YES, "restarts"),
    "secret": (YES, "variables"),
    "share": (_ANY, "mounts"),  # a volume that stays protected has a note
    "single": (NO, "releases"),
    "unmount": (YES, "mounts"),  # what it has to keep is a question
}
"""The usual proposal for each topic, and its word in the folded line."""


def is_routine(finding: Finding) -> bool:
    """Return True for a usual proposal, and for a question that the user has already answered."""
    if finding.kind is Kind.QUESTION:
        return finding.answer is not None
    if finding.kind is not Kind.PROPOSAL or finding.is_risky or finding.topic not in _PROPOSALS:
        return False
    return _PROPOSALS[finding.topic][0] in (_ANY, finding.proposal)


def subjects_of(routine: Iterable[Finding]) -> list[str]:
    """Say in a few words what routine findings are about."""
    return sorted(set(map(_subject, routine)))


def _subject(finding: Finding) -> str:
    if finding.kind is Kind.QUESTION:
        return "your answers"
    return _PROPOSALS[finding.topic][1]
