"""Formatting of notifications as text and JSON. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

COMMIT_DIGITS = 12

MOST_LINES = 5
"""Maximum number of task log lines in a notification, which is often read on a phone."""


@dataclass(frozen=True, slots=True)
class News:
    """One notification event. `event` is problem, recovered or approval. `commit` is the affected revision, and `next` the
    suggested action.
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


def title(source: str, news: Sequence[News]) -> str:
    """Return the one-line title of a notification."""
    first, others = news[0], len(news) - 1
    return f"[{source}] {first.what}" + (f", and {others} more" if others else "")


def body(news: Sequence[News]) -> str:
    """Return the plain-text body of a notification."""
    return "\n\n".join("\n".join(_lines(one, with_what=len(news) > 1)) for one in news)


def _lines(one: News, *, with_what: bool) -> list[str]:
    lines = [one.what] if with_what else []
    lines += [one.why] if one.why else []
    lines += [f"> {line}" for line in one.evidence[-MOST_LINES:]]
    lines += [f"Next: {one.next}"] if one.next else []
    lines += [f"Commit: {one.commit[:COMMIT_DIGITS]}"] if one.commit else []
    return lines


def document(source: str, news: Sequence[News]) -> dict[str, Any]:
    """Return the JSON payload of a webhook notification. Chat services that accept JSON display its `text` field."""
    return {
        "text": "\n".join(filter(None, (title(source, news), body(news)))),
        "source": source,
        "news": [asdict(one) for one in news],
    }
