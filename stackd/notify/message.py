"""Formatting of notifications as text and JSON. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from stackd.notify.plain_text import plain_line, plain_text

COMMIT_DIGITS = 12

MAX_LOG_LINES = 5
"""Maximum number of task log lines in a notification, which is often read on a phone."""


@dataclass(frozen=True, slots=True)
class Notification:
    """A notification about a deployment from git. `event` is problem, recovered, or approval (a change waits to be approved).
    `commit` is the affected git commit, and `next` the action suggested to the user.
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


def title(source: str, notifications: Sequence[Notification]) -> str:
    """Return the one-line title of a chat message about deployments from the git repository named `source`: the first
    notification's summary, and how many others follow.
    """
    first, others = notifications[0], len(notifications) - 1
    return plain_line(f"[{source}] {first.what}") + (f", and {others} more" if others else "")


def body(notifications: Sequence[Notification]) -> str:
    """Return the plain-text body of a chat message, with a paragraph per notification: its cause, log lines, suggested action
    and commit.
    """
    return "\n\n".join("\n".join(_lines(one, with_what=len(notifications) > 1)) for one in notifications)


def _lines(one: Notification, *, with_what: bool) -> list[str]:
    lines = [plain_line(one.what)] if with_what else []
    lines += [plain_text(one.why)] if one.why else []
    lines += [f"> {plain_line(line)}" for line in one.evidence[-MAX_LOG_LINES:]]
    lines += [f"Next: {plain_text(one.next)}"] if one.next else []
    lines += [f"Commit: {one.commit[:COMMIT_DIGITS]}"] if one.commit else []
    return lines


def document(source: str, notifications: Sequence[Notification]) -> dict[str, Any]:
    """Return the JSON payload of a webhook notification. Chat services display its `text` field, in which mentions and markup
    are disabled; `news` holds the unmodified data.
    """
    return {
        "text": "\n".join(filter(None, (title(source, notifications), body(notifications)))),
        "source": source,
        "news": [asdict(one) for one in notifications],
    }
