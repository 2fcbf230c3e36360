"""The events and releases that managers keep with the history, because the cluster's state has only the latest. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from stackd.base.records import Record
from stackd.base.time import Instant
from stackd.base.truncation import truncate_middle
from stackd.engine.state.model import Event
from stackd.engine.state.model.releases import Release

TEXT_LENGTH = 300

_FAILURES = frozenset(
    {
        "job.failed",
        "node.down",
        "node.duplicate",
        "rollout.paused",
        "rollout.rollback_paused",
        "rollout.rollback_started",
        "rollout.stalled",
        "revision.rolled_back",
        "service.frozen",
        "service.unallocated",
        "source.error",
        "task.given_up",
        "task.killed",
        "task.oom",
        "task.orphaned",
        "task.rejected",
        "task.restarted",
        "task.unaddressable",
        "task.unplaceable",
    }
)


class KeptEvent(Record):
    """A number of events with one kind and subject, and the time and message of the last."""

    at: Instant
    stack: str
    kind: str
    subject: str
    message: str
    count: int = 1

    @property
    def key(self) -> tuple[str, str, str]:
        return self.stack, self.kind, self.subject

    @property
    def is_failure(self) -> bool:
        return self.kind in _FAILURES or self.kind.endswith("failed")


class KeptRelease(Record):
    """A stack's release that began `at`, as it was at `changed_at`."""

    at: Instant
    changed_at: Instant
    stack: str
    number: int
    label: str
    subject: str
    author: str
    state: str
    restores: int


def kept_event(event: Event) -> KeptEvent:
    return KeptEvent(
        at=event.at,
        stack=event.stack,
        kind=event.kind,
        subject=truncate_middle(event.subject, TEXT_LENGTH),
        message=truncate_middle(event.message, TEXT_LENGTH),
    )


def kept_release(release: Release) -> KeptRelease:
    return KeptRelease(
        at=release.created_at,
        changed_at=max(release.created_at, release.finished_at, release.replaced_at),
        stack=release.stack,
        number=release.number,
        label=release.label,
        subject=truncate_middle(release.subject, TEXT_LENGTH),
        author=truncate_middle(release.author, TEXT_LENGTH),
        state=release.state.value,
        restores=release.restores,
    )


def fold_events(events: Iterable[KeptEvent]) -> list[KeptEvent]:
    """Merge the events that have one kind and subject."""
    folded: dict[tuple[str, str, str], KeptEvent] = {}
    for event in events:
        if (known := folded.get(event.key)) is None:
            folded[event.key] = event
        else:
            folded[event.key] = replace(event if event.at >= known.at else known, count=known.count + event.count)
    return list(folded.values())


def limit_events(events: Collection[KeptEvent], limit: int) -> list[KeptEvent]:
    """Keep `limit` events, failures and newer ones first. Stacks take turns, so that one in a loop can't displace others."""
    turns: Counter[str] = Counter()

    def take_turn(event: KeptEvent) -> int:
        turns[event.stack] += 1
        return turns[event.stack]

    by_importance = sorted(events, key=lambda event: (event.is_failure, event.at), reverse=True)
    return sorted(by_importance, key=take_turn)[:limit]


def latest_releases(releases: Iterable[KeptRelease]) -> list[KeptRelease]:
    """Return the latest known state of each release."""
    by_age = sorted(releases, key=lambda release: release.changed_at)
    return list({(release.stack, release.number, release.at): release for release in by_age}.values())
