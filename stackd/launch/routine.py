"""Tells the findings that a person should read from the routine ones, which fold into one line.

Only what is listed here is routine, so the finding of a new rule is shown.
"""

from __future__ import annotations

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
    "share": (YES, "mounts"),
    "single": (NO, "releases"),
    "unmount": (YES, "mounts"),  # what it has to keep is a question
}
"""The usual proposal for each topic, and its word in the folded line."""


def routine_subject(finding: Finding) -> str:
    """Return the word under which a usual proposal or an answered question folds, or "" for any other finding."""
    if finding.kind is Kind.QUESTION and finding.answer is not None:
        return "your answers"
    if finding.kind is not Kind.PROPOSAL or finding.is_risky or finding.topic not in _PROPOSALS:
        return ""
    usual, subject = _PROPOSALS[finding.topic]
    return subject if usual in (_ANY, finding.proposal) else ""
