"""Everything that the page says about `stackd status`: its heading, cards and pipelines. No I/O.

Like the command line, it words the status that the user may see, also that of a leader with the previous release.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence

import msgspec

from stackd.api.control.revisions import RevisionView
from stackd.api.views import StatusView
from stackd.web.cards import Card, cards_of
from stackd.web.pipelines import Stage, stages_of
from stackd.web.results import revisions_with_verdicts


class Summary(msgspec.Struct, frozen=True):
    """`status` and `text` are the page's heading and the tab's title."""

    status: str
    text: str
    cards: tuple[Card, ...]
    stages: dict[str, Stage]


def with_summary(update: bytes) -> bytes:
    """Add a `summary` to a dashboard update that has a new status, and a `verdict` to each of its revisions."""
    fields = msgspec.json.decode(update, type=dict[str, msgspec.Raw])
    added: dict[str, object] = {}
    if "clusters" in fields:
        (status,) = msgspec.json.decode(fields["clusters"], type=tuple[StatusView])
        added["summary"] = summarize(status)
    if "revisions" in fields:
        added["revisions"] = revisions_with_verdicts(msgspec.json.decode(fields["revisions"], type=list[RevisionView]))
    if not added:
        return update
    return msgspec.json.encode({**fields, **added})


def summarize(status: StatusView) -> Summary:
    cards = cards_of(status)
    return Summary(*_heading(status, cards), cards, stages_of(status))


def _heading(status: StatusView, cards: Sequence[Card]) -> tuple[str, str]:
    counts = Counter(card.status for card in cards)
    stopped = sum(stack.health == "stopped" for stack in status.stacks)
    headings = (
        (counts["bad"], "bad", f"{_count(counts['bad'], 'problem needs', 'problems need')} attention"),
        (status.health == "failed", "bad", "A stack has failed"),
        (status.health == "degraded", "warn", "The cluster is degraded"),
        (counts["decision"], "decision", f"{_count(counts['decision'], 'decision is', 'decisions are')} waiting"),
        (counts["progress"], "progress", f"Building {_count(counts['progress'], 'image', 'images')}"),
        (status.health == "progressing", "progress", "Changes are in progress"),
        (counts["warn"], "warn", _count(counts["warn"], "warning", "warnings")),
        (not status.stacks, "idle", "Nothing is deployed yet"),
        (status.sync == "unknown", "idle", "A source has not been read yet"),
        (status.sync != "synced", "warn", "The cluster is out of sync"),
        (stopped, "idle", f"{_count(stopped, 'stack is', 'stacks are')} stopped"),
        (True, "ok", "All stacks are healthy"),
    )
    return next((tone, text) for applies, tone, text in headings if applies)


def _count(number: int, singular: str, plural: str) -> str:
    return f"{number} {singular if number == 1 else plural}"
