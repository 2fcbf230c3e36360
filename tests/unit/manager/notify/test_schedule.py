"""Tests of the timing of notifications, reminders and recoveries."""

from __future__ import annotations

from typing import Any

from stackd.api.views import ProblemView
from stackd.base.time import HOUR, MINUTE, Instant
from stackd.engine.state.store import Store
from stackd.engine.state.values import SentNotification
from stackd.manager.notify.schedule import NotificationSchedule
from stackd.manager.notify.topics import topics_of


def failing(**changes: Any) -> ProblemView:
    return ProblemView(**{"level": "act", "kind": "failing", "subject": "shop_web", "what": "shop_web fails"} | changes)


def disk(percent: int = 90, **changes: Any) -> ProblemView:
    return failing(kind="disk", subject="host1", what=f"the disk of host1 is {percent}% full", **changes)


class Channel:
    """A schedule with its stored records, whose deliveries always succeed."""

    def __init__(self) -> None:
        self.schedule = NotificationSchedule()
        self.records: tuple[SentNotification, ...] = ()

    def at(self, now: int, *problems: ProblemView, unsettled: tuple[str, ...] = ()) -> list[str]:
        due = self.schedule.due(topics_of(Store().view, problems), unsettled, self.records, Instant(now))
        self.records = (*due.kept, *(record for _, record in due.news))
        return [news.headline for news, _ in due.news]


def test_failure_and_its_recovery_are_each_notified_once() -> None:
    channel = Channel()
    assert channel.at(0, failing()) == ["shop_web fails"]
    assert channel.at(50 * HOUR, failing()) == []
    assert channel.at(50 * HOUR, unsettled=("shop_web",)) == []
    assert channel.at(50 * HOUR) == ["shop_web has recovered"]
    assert (channel.at(51 * HOUR), channel.records) == ([], ())


def test_problem_that_returns_is_notified_again_and_flapping_delays_only_the_recovery() -> None:
    channel = Channel()
    sent = [what for minute in range(59) for what in channel.at(minute * MINUTE, *([] if minute % 2 else [failing()]))]
    assert sent == ["shop_web fails", "shop_web has recovered", "shop_web fails"]
    assert channel.at(59 * MINUTE) == []
    assert channel.at(64 * MINUTE) == ["shop_web has recovered"]


def test_each_failing_commit_is_notified_with_a_single_recovery() -> None:
    channel = Channel()
    channel.at(0, failing(revision="aaaa"))
    assert channel.at(MINUTE, failing(revision="bbbb")) == ["shop_web fails"]
    assert channel.at(2 * MINUTE) == ["shop_web has recovered"]
    assert channel.at(3 * MINUTE) == []


def test_warning_is_notified_when_it_lasts_and_again_when_it_becomes_urgent() -> None:
    channel = Channel()
    assert channel.at(0, disk(level="know")) + channel.at(MINUTE) + channel.at(5 * MINUTE, disk(level="know")) == []
    assert channel.at(10 * MINUTE, disk(level="know")) == ["warning: the disk of host1 is 90% full"]
    assert channel.at(11 * MINUTE, disk(97)) == ["the disk of host1 is 97% full"]
    assert channel.at(3 * HOUR, disk(98)) + channel.at(4 * HOUR, disk(level="know")) == []
    assert channel.at(5 * HOUR) == ["resolved: the disk of host1 is 97% full"]


def test_problem_can_ask_for_a_daily_reminder() -> None:
    channel = Channel()
    sent = {hour: what for hour in range(50) for what in channel.at(hour * HOUR, disk(remind_daily=True))}
    assert list(sent) == [0, 24, 48]
    assert sent[24] == "reminder: the disk of host1 is 90% full"


def test_second_problem_of_the_same_kind_and_subject_is_notified() -> None:
    channel = Channel()
    first, second = (failing(kind="network", subject="host1", what=f"host1 can't reach host{n}") for n in (2, 3))
    channel.at(0, first)
    assert channel.at(MINUTE, first, second) == ["host1 can't reach host3"]


def test_problem_that_an_operator_caused_on_purpose_is_not_notified() -> None:
    channel = Channel()
    assert [what for hour in range(3) for what in channel.at(hour * HOUR, failing(level="know", expected=True))] == []
