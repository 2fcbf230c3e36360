"""The decision when to notify a problem, remind of it, and report that it is resolved. No I/O; the time is an argument.

Sent notifications are stored, so a new leader continues where the previous one stopped and repeats at most the last message.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Container, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

import msgspec

from stackd.api.views.problems import UNDONE_ROLLBACK
from stackd.base.time import HOUR, MINUTE, Instant
from stackd.engine.state.values import SentNotification
from stackd.manager.notify.topics import DECISIONS, Topic
from stackd.notify.message import Notification

WARNING_DELAY_NS = 5 * MINUTE
"""Time for which a warning must last before it is notified."""

REMINDER_NS = 24 * HOUR

RELAPSE_NS = HOUR
"""A problem that returns within this time after it was resolved is flapping."""

FLAPPING_DELAY_NS = 5 * MINUTE
"""Time for which a flapping problem must stay away before it is reported as resolved. This bounds the rate of messages without
ever leaving "resolved" as the last word about a problem that is back.
"""

NEXT_OUTAGE_DELAY_NS = 2 * MINUTE
"""Minimum time between two messages that a node is down, if no recovery was reported in between."""


class DueNotifications(NamedTuple):
    """The notifications to send now, each with the record that marks it as sent, and the earlier records to keep."""

    news: tuple[tuple[Notification, SentNotification], ...]
    kept: tuple[SentNotification, ...]


class NotificationSchedule:
    """Decides which notifications are due for one set of targets: those of a git source, or the cluster-wide ones. It remembers
    only when problems appeared and disappeared; losing that on a change of leader delays a message, but doesn't drop one.
    """

    def __init__(self) -> None:
        self._present_since: dict[str, Instant] = {}
        self._absent_since: dict[str, Instant] = {}

    def due(
        self, topics: Iterable[Topic], unsettled: Container[str], sent: Iterable[SentNotification], now: Instant
    ) -> DueNotifications:
        """Return the notifications to send now, by comparing the current problems (`topics`) with the notifications already
        `sent`. The groups of related problems in `unsettled` are not reported as resolved yet.
        """
        current: defaultdict[str, dict[str, Topic]] = defaultdict(dict)
        for topic in topics:
            current[topic.group].setdefault(topic.key, topic)
        records: defaultdict[str, list[SentNotification]] = defaultdict(list)
        for record in sent:
            records[record.subject].append(record)
        absent = [group for group in records if group not in current and group not in unsettled]
        self._present_since = {group: self._present_since.get(group, now) for group in current}
        self._absent_since = {group: self._absent_since.get(group, now) for group in absent}
        news: list[tuple[Notification, SentNotification]] = []
        kept: list[SentNotification] = []
        for group in dict.fromkeys((*current, *records)):
            resolved = [one for one in records[group] if one.is_over and now - one.at < RELAPSE_NS]
            reported = [one for one in records[group] if not one.is_over]
            if group in current:
                due = self._while_present(list(current[group].values()), reported, now)
            elif group in unsettled or (resolved and now - self._absent_since[group] < FLAPPING_DELAY_NS):
                due = DueNotifications((), tuple(reported))
            else:
                due = _recovery(reported, now)
            news += due.news
            kept += [*due.kept, *(() if any(record.is_over for _, record in due.news) else resolved)]
        return DueNotifications(tuple(news), tuple(kept))

    def _while_present(self, topics: Sequence[Topic], reported: Sequence[SentNotification], now: Instant) -> DueNotifications:
        """Return the notifications that are due for a group of related problems that still exist. A warning is left out if the
        group was reported as urgent.
        """
        known = {one.key: one for one in reported}
        has_lasted = now - self._present_since[topics[0].group] >= WARNING_DELAY_NS
        was_urgent = any(not key.startswith("warning:") for key in known)
        news, kept = [], []
        for topic in topics:
            record = known.pop(topic.key, None)
            if record is None and (topic.is_urgent or (has_lasted and not was_urgent)):
                news.append((topic.news, _record(topic, now)))
            elif record is not None and topic.remind_daily and now - record.at >= REMINDER_NS:
                news.append((replace(topic.news, is_reminder=True), _record(topic, now)))
            elif record is not None and _is_next_outage(topic, record) and now - record.at >= NEXT_OUTAGE_DELAY_NS:
                news.append((topic.news, _record(topic, now)))
            elif record is not None:
                kept.append(msgspec.structs.replace(record, down_since=record.down_since or topic.down_since))
        is_replaced = bool(news or kept)
        kept += [one for one in known.values() if not is_replaced or now - one.at < RELAPSE_NS]
        return DueNotifications(tuple(news), tuple(kept))


def _is_next_outage(topic: Topic, record: SentNotification) -> bool:
    """Return True if a node has died again. Its owner may have seen it return, though no message has said so yet."""
    return bool(topic.down_since and record.down_since) and topic.down_since != record.down_since


def _record(topic: Topic, now: Instant) -> SentNotification:
    news = topic.news
    return SentNotification(
        key=topic.key,
        subject=topic.group,
        at=now,
        what=news.what,
        stack=news.stack,
        source=topic.source,
        failure=topic.failure,
        down_since=topic.down_since,
    )


def _recovery(reported: Sequence[SentNotification], now: Instant) -> DueNotifications:
    """Return the recovery notification for a group of related problems that have all ended. There is none if they only asked a
    user for a decision, such as an approval.
    """
    silent = (*DECISIONS, UNDONE_ROLLBACK)  # the end of that notice doesn't mean that the code is gone
    last = max((one for one in reported if not one.key.startswith(silent)), key=lambda one: one.at, default=None)
    if last is None:
        return DueNotifications((), ())
    if ":" in last.subject:  # the group is one problem, and its subject may have others
        subject = last.subject.split(":", 2)[2]
        what = f"resolved: {last.what or f'a problem of {subject}'}"
    else:
        subject, what = last.subject, f"{last.subject} has recovered"
    news = Notification(event="recovered", subject=subject, what=what, stack=last.stack)
    return DueNotifications(((news, msgspec.structs.replace(last, at=now, is_over=True)),), ())
