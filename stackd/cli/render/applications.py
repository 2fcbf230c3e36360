"""The table of applications with which `stackd status` begins. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.api.control.applications import ApplicationStatus, ApplicationView, CommitSummary
from stackd.api.views import ACT, StackView
from stackd.cli.render.formats import table, truncate_middle
from stackd.cli.render.humanize import SHORT_ID, tagged

_MESSAGE = 80
_SUBJECT = 40


def application_table(found: ApplicationStatus) -> str:
    """Format a row for each application. Columns that would be empty are left out."""
    if found.applications is None:
        rows = [_row_without_state(stack) for stack in found.status.stacks]
    else:
        explained = {problem.stack for problem in found.status.problems or () if problem.level == ACT or problem.failure}
        rows = [_row(application, is_explained=application.name in explained) for application in found.applications]
    if not rows:
        return "No stacks are deployed."
    headers = [header for header in rows[0] if any(row[header] for row in rows)]
    return table(headers, ([row[header] for header in headers] for row in rows))


def application_records(applications: Sequence[ApplicationView] | None) -> list[dict[str, object]] | None:
    """Return the fields for JSON output that `stacks` doesn't have already."""
    if applications is None:
        return None
    fields = ("name", "state", "url", "live", "newer")
    return [{field: getattr(application, field) for field in fields} for application in applications]


def _row(application: ApplicationView, *, is_explained: bool) -> dict[str, str]:
    return {
        "APPLICATION": application.name,
        "STATE": application.state.words,
        "URL": application.url,
        "COMMIT": _commit(application.live),
        "SUBJECT": truncate_middle(application.live.subject, _SUBJECT) if application.live else "",
        "NEWER": _commit(application.newer),
        "MESSAGE": "" if is_explained else truncate_middle(application.message, _MESSAGE),
    }


def _row_without_state(stack: StackView) -> dict[str, str]:
    return {
        "APPLICATION": stack.name,
        "HEALTH": stack.health,
        "SYNC": stack.sync,
        "REVISION": stack.revision[:SHORT_ID],
        "MESSAGE": truncate_middle(stack.message, _MESSAGE),
    }


def _commit(summary: CommitSummary | None) -> str:
    return tagged(summary.commit[:SHORT_ID], summary.tag) if summary is not None else ""
