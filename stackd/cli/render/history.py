"""Text output for the history: a row for each entry, and below it a line for each of its stacks. No I/O."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence

from stackd.api.control.history import EntryKind, EntryStackView, HistoryEntryView, describe_result, describe_state
from stackd.base.formatting import describe_principal, format_short_duration, format_time
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.time import Instant
from stackd.cli.render.formats import table, truncate
from stackd.cli.render.humanize import ago, count, parse_instant, tagged

SUBJECT_WIDTH = 60

MAX_STACK_LINES = 5
"""Number of an entry's stacks with the same result that the list names. `-o wide` names all."""


def entry_table(entries: Sequence[HistoryEntryView], now: Instant, *, wide: bool) -> str:
    headers = ("REVISION", "SOURCE", "DEPLOYED", "RESULT", "TOOK", "AUTHOR", "SUBJECT")
    overtaken = Counter((entry.source, entry.newer) for entry in entries)
    rows: list[tuple[str, ...]] = []
    for entry in entries:
        if entry.newer and not entry.builds:
            continue
        subject = truncate(_subject(entry), SUBJECT_WIDTH)
        if entry.kind == EntryKind.COMMIT and (earlier := overtaken[entry.source, entry.commit]):
            subject += f" (with {count(earlier, 'earlier commit')})"
        row = (
            tagged(entry.commit[:COMMIT_DIGITS], entry.tag),
            entry.source,
            format_deployed_at(entry.at, now, wide=wide),
            describe_result(entry),
            format_took(entry.duration_seconds),
            _actor(entry),
            subject,
            entry.approved_by,
        )
        rows.append(row)
        rows += _stack_rows(entry.stacks, wide=wide)
    if wide:
        return table((*headers, "APPROVED BY"), rows)
    return table(headers, [row[: len(headers)] for row in rows])


def _stack_rows(stacks: Sequence[EntryStackView], *, wide: bool) -> Iterator[tuple[str, ...]]:
    by_state: defaultdict[str, list[EntryStackView]] = defaultdict(list)
    for stack in stacks:
        by_state[describe_state(stack.state)].append(stack)
    for state, alike in by_state.items():
        shown = alike if wide else alike[:MAX_STACK_LINES]
        for stack in shown:
            message = stack.message if wide else truncate(stack.message, SUBJECT_WIDTH)
            yield f"  {stack.stack}", "", "", state, "", "", message, ""
        if len(shown) < len(alike):
            yield f"  {len(alike) - len(shown)} more", "", "", state, "", "", "", ""


def stack_lines(entry: HistoryEntryView) -> list[str]:
    """Format the result of each of an entry's stacks, with its whole message."""
    return [" " + ": ".join(filter(None, (stack.stack, describe_state(stack.state), stack.message))) for stack in entry.stacks]


def _actor(entry: HistoryEntryView) -> str:
    """Return who has caused an entry. The author of the version to which a rollback returns has not."""
    if entry.kind in (EntryKind.COMMIT, EntryKind.APPLY):
        return entry.author
    return describe_principal(entry.principal)


def _subject(entry: HistoryEntryView) -> str:
    if entry.kind == EntryKind.ROLLBACK:
        return f"(rollback of {entry.back_from[:COMMIT_DIGITS]}) {entry.subject}"
    if entry.kind == EntryKind.RETRY:
        return f"(retry) {entry.subject}"
    if entry.kind == EntryKind.HEALING:
        services = ", ".join(dict.fromkeys(change.service for change in entry.changes))
        return f"(self_heal) undid changes by hand to {services}"
    return entry.subject


def format_deployed_at(at: str | None, now: Instant, *, wide: bool) -> str:
    return format_time(parse_instant(at)) if wide and at else ago(at, now)


def format_took(seconds: float | None) -> str:
    return "" if seconds is None else format_short_duration(seconds)
