"""What people are told, as text and as JSON. Pure."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

COMMIT_DIGITS = 12

MOST_LINES = 5
"""Of what a task said last: a message is read on a telephone."""


@dataclass(frozen=True, slots=True)
class News:
    """One thing that has happened. `event` is problem | recovered | approval. `commit` is the revision that it is about, `next`
    what to do."""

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
    """One line."""
    first, others = news[0], len(news) - 1
    return f"[{source}] {first.what}" + (f", and {others} more" if others else "")


def body(news: Sequence[News]) -> str:
    """The rest, as plain text."""
    return "\n\n".join("\n".join(_lines(one, with_what=len(news) > 1)) for one in news)


def _lines(one: News, *, with_what: bool) -> list[str]:
    lines = [one.what] if with_what else []
    lines += [one.why] if one.why else []
    lines += [f"> {line}" for line in one.evidence[-MOST_LINES:]]
    lines += [f"Next: {one.next}"] if one.next else []
    lines += [f"Commit: {one.commit[:COMMIT_DIGITS]}"] if one.commit else []
    return lines


def document(source: str, news: Sequence[News]) -> dict[str, Any]:
    """As JSON. `text` is what chats show that take JSON themselves."""
    return {
        "text": "\n".join(filter(None, (title(source, news), body(news)))),
        "source": source,
        "news": [asdict(one) for one in news],
    }
