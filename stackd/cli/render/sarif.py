"""Formats stack file errors and warnings as SARIF 2.1.0 (OASIS), for code scanners and editors. No I/O."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any
from urllib.parse import quote

import msgspec

from stackd import __version__
from stackd.base.errors import Position, Problem

_SCHEMA = "https://json.schemastore.org/sarif-2.1.0.json"


def sarif(problems: Iterable[Problem]) -> str:
    """Return a SARIF log with one run, one rule per error code and one result per problem.

    Problems without a file position become notifications, because some tools reject a log with a result that has no location.
    """
    found = tuple(problems)
    codes = sorted({problem.code for problem in found})
    driver = {"name": "stackd", "version": __version__, "rules": [{"id": code} for code in codes]}
    results = [_result(problem, codes.index(problem.code), problem.position) for problem in found if problem.position]
    run = {"tool": {"driver": driver}, "columnKind": "unicodeCodePoints", "results": results}
    if notifications := [_notification(problem) for problem in found if not problem.position]:
        run["invocations"] = [{"executionSuccessful": False, "toolExecutionNotifications": notifications}]
    log = {"$schema": _SCHEMA, "version": "2.1.0", "runs": [run]}
    return msgspec.json.format(msgspec.json.encode(log), indent=2).decode()


def _result(problem: Problem, rule: int, position: Position) -> dict[str, Any]:
    return {
        "ruleId": problem.code,
        "ruleIndex": rule,
        "level": problem.severity,
        "message": _message(problem),
        "locations": [{"physicalLocation": _location(position)}],
    }


def _notification(problem: Problem) -> dict[str, Any]:
    return {"descriptor": {"id": problem.code}, "level": problem.severity, "message": _message(problem)}


def _message(problem: Problem) -> dict[str, str]:
    return {"text": f"{problem.message} ({problem.hint})" if problem.hint else problem.message}


def _location(position: Position) -> dict[str, Any]:
    """Convert a stack file position to a SARIF location, with a region if the line is known. SARIF's end column is
    exclusive.
    """
    location: dict[str, Any] = {"artifactLocation": {"uri": _uri(position.file)}}
    if position.line:
        location["region"] = {
            "startLine": position.line,
            "startColumn": position.column,
            "endColumn": position.column + max(1, position.length),
        }
    return location


def _uri(path: str) -> str:
    """Convert a path to a relative reference or an absolute file URI (RFC 3986)."""
    quoted = quote(path, errors="surrogateescape")
    return f"file://{quoted}" if path.startswith("/") else quoted
