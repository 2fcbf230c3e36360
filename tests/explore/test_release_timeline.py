"""What each wait of the usual release is for: the crashes that it catches, and the requests that it saves (design/releases)."""

import asyncio
import json
from dataclasses import dataclass, field

import pytest

from stackd.engine.slots.routes.request_waits import requests_wait
from stackd.engine.state.routes.traffic import takes_traffic
from tests.released.untidy.cluster import Program, ProgramCluster
from tests.support.simulator.loop import run

LISTEN_SECONDS = 1
STEP_SECONDS = 0.1
PROGRAMS = {"web": Program(ports=(8000,), load_seconds=LISTEN_SECONDS), "unreachable": Program()}
FAILED = 5
ROLLED_BACK = 6


def stack(image, **keys):
    extension = {"route": "shop.example.com:8000", "update": {"progress_deadline": "30s"}}
    web = {"image": image, "x-stackd": extension, **keys}
    return json.dumps({"services": {"web": web}, "volumes": {"data": {}}})


@dataclass
class Timeline:
    """The first time of each event of a release, in seconds since its new task began to listen."""

    events: dict = field(default_factory=dict)
    refused_seconds: float = 0
    exit_code: int | None = None


def serving(cluster):
    view = cluster.simulated.view
    return [process for process in cluster.processes() if takes_traffic(view, view.tasks.get(process.container.task_id))]


def events_of(cluster, process):
    """Return what is true of a process now."""
    events = {"listens": cluster.is_working(process), "gets requests": process in serving(cluster)}
    events["serves alone"] = serving(cluster) == [process]
    return [event for event, is_true in events.items() if is_true]


async def watch_release(cluster, text, crash_event, crash_seconds):
    """Release `text`. Each of its processes exits `crash_seconds` after its `crash_event`."""
    timeline = Timeline()
    times = {}
    applying = asyncio.create_task(cluster.run_on_file("apply", text))
    while not applying.done():
        await asyncio.sleep(STEP_SECONDS)
        view = cluster.simulated.view
        if not serving(cluster) and not requests_wait(view, view.service_named("shop_web")):
            timeline.refused_seconds += STEP_SECONDS
        for process in [process for process in cluster.processes() if process.container.image == "web:2"]:
            own = times.setdefault(process.container.task_id, {})
            for event in events_of(cluster, process):
                own.setdefault(event, cluster.now())
            if crash_event in own and cluster.now() >= own[crash_event] + crash_seconds:
                process.host.end(process.container, 1)
    first = next(iter(times.values())) | {"command ends": cluster.now()}
    timeline.events = {event: at - first["listens"] for event, at in first.items()}
    timeline.exit_code = applying.result().exit_code
    return timeline


def play(first, story):
    async def main():
        async with ProgramCluster(PROGRAMS, nodes=1).running() as cluster:
            assert (await cluster.run_on_file("apply", first)).exit_code == 0
            return await story(cluster)

    return run(main())


def release(crash_event="", crash_seconds=0, **keys):
    return play(
        stack("web:1", **keys), lambda cluster: watch_release(cluster, stack("web:2", **keys), crash_event, crash_seconds)
    )


@pytest.mark.parametrize(("monitor", "alone_after", "end"), [({}, 8, 13), ({"monitor": "3s"}, 6, 9)])
def test_a_good_release_waits_only_for_the_loading_time_and_two_monitor_periods(monitor, alone_after, end):
    timeline = release(deploy={"update_config": monitor})
    assert (timeline.exit_code, timeline.refused_seconds) == (0, 0)
    assert timeline.events["gets requests"] == pytest.approx(3, abs=0.2)
    assert timeline.events["serves alone"] == pytest.approx(alone_after, abs=0.2)
    assert end - 0.2 < timeline.events["command ends"] < end + 1.2  # the simulated watch reports once a second


def test_a_plan_counts_the_loading_time():
    planned = play(stack("web:1"), lambda cluster: cluster.run_on_file("plan", stack("web:2")))
    assert "3.7s  shop_web.1 running" in planned.output
    assert "9.0s  shop_web.1 stopped" in planned.output


@pytest.mark.parametrize("seconds", [0, 2.5])
def test_a_crash_in_the_loading_time_is_rolled_back_before_any_request(seconds):
    timeline = release("listens", seconds)
    assert (timeline.exit_code, timeline.refused_seconds) == (ROLLED_BACK, 0)
    assert "gets requests" not in timeline.events


@pytest.mark.parametrize(
    ("event", "seconds"), [("listens", 3.5), ("listens", 7.5), ("gets requests", 0), ("gets requests", 4.5)]
)
def test_a_crash_in_the_first_period_is_rolled_back_while_the_old_task_serves(event, seconds):
    timeline = release(event, seconds)
    assert (timeline.exit_code, timeline.refused_seconds) == (ROLLED_BACK, 0)
    assert "serves alone" not in timeline.events


@pytest.mark.parametrize(
    ("event", "seconds"),
    [("listens", 8.5), ("listens", 12.5), ("gets requests", 9.5), ("serves alone", 0), ("serves alone", 4.5)],
)
def test_a_crash_in_the_second_period_is_rolled_back_once_it_repeats(event, seconds):
    timeline = release(event, seconds)
    assert (timeline.exit_code, timeline.refused_seconds) == (ROLLED_BACK, 0)
    assert "serves alone" in timeline.events


@pytest.mark.parametrize("image", ["web:exits-1-after-0s", "unreachable:2"])
@pytest.mark.parametrize("down_seconds", [0, 100])
def test_the_rollback_of_a_service_that_is_down_waits_for_no_timer(image, down_seconds):
    data = {"volumes": ["data:/data"]}

    async def story(cluster):
        assert (await cluster.run_on_file("apply", stack(image, **data))).exit_code == FAILED
        await asyncio.sleep(down_seconds)
        began = cluster.now()
        rolling_back = asyncio.create_task(cluster.run("rollback", "shop", "--yes"))
        while [process.container.image for process in serving(cluster)] != ["web:1"]:
            assert not rolling_back.done()
            await asyncio.sleep(STEP_SECONDS)
        assert cluster.now() - began < LISTEN_SECONDS + 1
        assert (await rolling_back).exit_code == 0

    play(stack("web:1", **data), story)
