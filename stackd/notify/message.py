"""Formatting of notifications as text and JSON. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from stackd.base.ids import COMMIT_DIGITS
from stackd.notify.plain_text import plain_line, plain_text

MAX_PARAGRAPHS = 10
"""Maximum number of problems that a message's text describes, because chat services refuse long messages."""


@dataclass(frozen=True, slots=True)
class AffectedApplication:
    """An application's row in `stackd status` at the time of a notification."""

    name: str
    state: str
    state_text: str
    live_commit: str

    def describe(self) -> str:
        line = f"State of {self.name}: {self.state_text}"
        return f"{line}, on {self.live_commit[:COMMIT_DIGITS]}" if self.live_commit else line


@dataclass(frozen=True, slots=True)
class Notification:
    """A notification about a problem. `event` is problem, recovered, or approval (a change waits to be approved). `commit` is
    the affected git commit, and `next` the suggested action. `level`, `kind` and `effect` are as in `stackd status`.
    """

    event: str
    subject: str
    what: str
    stack: str = ""
    why: str = ""
    evidence: tuple[str, ...] = ()
    next: str = ""
    commit: str = ""
    since: str | None = None
    level: str = ""
    kind: str = ""
    effect: str = ""
    is_reminder: bool = False
    plan: tuple[str, ...] = ()
    """For an approval, the lines of the commit's plan."""
    link: str = ""
    """The commit's page in the dashboard."""
    consequences: tuple[str, ...] = ()
    """The summaries of the problems that this one has caused."""
    applications: tuple[AffectedApplication, ...] = ()

    @property
    def headline(self) -> str:
        prefix = "reminder: " if self.is_reminder else "warning: " if self.level == "know" else ""
        return f"{prefix}{self.what}"


def title(source: str, notifications: Sequence[Notification]) -> str:
    """Return the one-line title of a chat message about deployments from the git repository named `source`: the first
    notification's summary, and how many others follow.
    """
    first, others = notifications[0], len(notifications) - 1
    return plain_line(f"[{source}] {first.headline}") + (f", and {others} more" if others else "")


def body(notifications: Sequence[Notification]) -> str:
    """Return the plain-text body of a chat message, with a paragraph per notification: its cause, next step and commit."""
    paragraphs = ["\n".join(_lines(one, with_what=len(notifications) > 1)) for one in notifications[:MAX_PARAGRAPHS]]
    if (others := len(notifications) - MAX_PARAGRAPHS) > 0:
        paragraphs.append(f"{others} more; run `stackd status` to list them")
    return "\n\n".join(paragraphs)


def _lines(one: Notification, *, with_what: bool) -> list[str]:
    lines = [plain_line(one.headline)] if with_what else []
    lines += [plain_text(one.why)] if one.why else []
    lines += map(plain_line, one.plan)
    lines += [plain_line(application.describe()) for application in one.applications]
    lines += [f"Now: {plain_text(one.effect)}"] if one.effect else []
    lines += [f"Also: {plain_line(summary)}" for summary in one.consequences[:MAX_PARAGRAPHS]]
    lines += [f"Next: {plain_text(one.next)}"] if one.next else []
    lines += [f"Commit: {one.commit[:COMMIT_DIGITS]}"] if one.commit else []
    lines += [f"Details: {one.link}"] if one.link else []
    return lines


def document(source: str, notifications: Sequence[Notification]) -> dict[str, Any]:
    """Return the JSON payload of a webhook notification. Chat services display its `text` field, in which mentions and markup
    are disabled; `news` holds the unescaped data. Only that has log lines, because they may contain secrets.
    """
    return {
        "text": "\n".join(filter(None, (title(source, notifications), body(notifications)))),
        "source": source,
        "news": [asdict(one) for one in notifications],
    }
