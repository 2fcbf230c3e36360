"""The steps of a query, its filters, and the merging of rows."""

import pytest

from stackd.usage_history.periods import Period
from stackd.usage_history.rows import Kind, Series, Usage, across_nodes, over_time
from stackd.usage_history.selection import Selection
from tests.support.builders.usage_history import START, WEB, a_usage, an_event

DAY = 24 * 60


@pytest.mark.parametrize(
    ("minutes", "points", "resolution", "step"),
    [
        (61, 60, 1, 1),
        (61, 0, 1, 0),
        (DAY, 240, 10, 10),
        (DAY, 1440, 1, 1),
        (30 * DAY, 400, 60, 120),
        (30 * DAY, 1, 60, 30 * DAY),
    ],
)
def test_a_period_is_read_as_finely_as_is_cheap(minutes, points, resolution, step):
    period = Period.covering(START + 7, START + 7 + minutes, points)
    assert (period.resolution, period.step) == (resolution, step)
    assert period.start <= START + 7 < START + 7 + minutes <= period.end
    assert period.step_of(period.start) == period.start


def usage_during(minutes):
    return over_time(Kind.USAGE, [a_usage(minute) for minute in minutes])


@pytest.mark.parametrize(
    ("first", "second", "mean"),
    [
        pytest.param(range(60), range(60), 200, id="two replicas"),
        pytest.param(range(20), range(20, 60), 100, id="a task that has moved"),
        pytest.param(range(50, 60), range(50, 60), 200, id="a new service"),
        pytest.param(range(60), range(30, 60), 150, id="scaled up"),
        pytest.param([7, 7], [7], 200, id="a daemon has restarted"),
    ],
)
def test_the_mean_of_two_nodes_counts_each_task_while_it_ran(first, second, mean):
    usage = Usage._make(across_nodes(Kind.USAGE, [usage_during(first), usage_during(second)]))
    assert (usage.memory / usage.minutes, usage.task_memory_peak) == (mean, 100)


def test_a_limited_user_gets_nothing_of_nodes_or_other_stacks_whatever_the_names():
    others = [Series(Kind.USAGE, "blog", "shop_web"), Series(Kind.ROUTE, "", "shop_web", "a.test"), Series(Kind.DISK, name="/")]
    events = [an_event(0, stack="blog"), an_event(0, "host1", "node.down", ""), an_event(0, "ops", "source.error", "")]
    for names in ((), ("shop_web",), ("blog", "shop", "")):
        selection = Selection(names=names, allowed=("shop*",))
        assert list(filter(selection.has_series, [WEB, *others])) == [WEB]
        assert list(filter(selection.has_event, [an_event(0), *events])) == [an_event(0)]


def test_a_services_events_include_those_of_its_stack_and_of_failed_nodes():
    wanted = [an_event(0), an_event(0, "abc123", "revision.failed"), an_event(0, "host1", "node.down", "")]
    others = [an_event(0, "shop_web2.1"), an_event(0, "shop_db", "service.changed"), an_event(0, "host1", "node.labels", "")]
    assert list(filter(Selection(stack="shop", names=("shop_web",)).has_event, wanted + others)) == wanted
