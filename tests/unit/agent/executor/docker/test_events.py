"""Container state from Docker events, and its invalidation after a reconnect."""

from __future__ import annotations

import asyncio

import pytest

from stackd.agent.executor.docker.engine.events import ContainerWatch
from stackd.agent.executor.docker.engine.records import ContainerEvent, parse_container
from stackd.base.time import Instant


def event(action: str, *, exit_code: int = 0, health: str = "") -> ContainerEvent:
    return ContainerEvent(container_id="c1", action=action, at=Instant(9), exit_code=exit_code, health=health)


def test_docker_event_tracker_records_a_containers_exit_code_time_and_oom_flag() -> None:
    watch = ContainerWatch()
    watched = watch.track("c1")
    watch.event(event("start"))
    watch.event(event("oom"))
    watch.event(event("die", exit_code=137))
    assert (watched.started, watched.ended, watched.exit_code, watched.oom, watched.ended_at) == (True, True, 137, True, 9)


def test_docker_event_tracker_keeps_the_exit_code_after_the_container_is_removed() -> None:
    watch = ContainerWatch()
    watched = watch.track("c1")
    watch.event(event("die", exit_code=3))
    watch.event(event("destroy"))
    assert (watched.ended, watched.gone, watched.exit_code) == (True, True, 3)


def test_a_late_inspect_result_does_not_undo_a_health_event() -> None:
    state = {"Status": "running", "Pid": 7, "ExitCode": 0, "OOMKilled": False, "Error": "", "Health": {"Status": "starting"}}
    starting = parse_container({"Id": "c1", "Config": {}, "State": state | {"FinishedAt": "0001-01-01T00:00:00Z"}})
    watch = ContainerWatch()
    watched = watch.track("c1")
    watch.event(event("health", health="healthy"))
    watched.update(starting)
    assert watched.health == "healthy"


def test_reconnecting_to_docker_marks_cached_container_state_stale_and_wakes_waiters() -> None:
    watch = ContainerWatch()
    watched = watch.track("c1")
    watched.stale = False
    change = watched.next_change()
    watch.reconnected()
    assert watched.stale
    assert change.is_set()


def test_waiter_does_not_miss_a_container_event_that_arrives_just_before_it_waits() -> None:
    async def scenario() -> None:
        watch = ContainerWatch()
        watched = watch.track("c1")
        change = watched.next_change()
        watch.event(event("health", health="healthy"))
        await asyncio.wait_for(change.wait(), 1)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(watched.next_change().wait(), 0.01)

    asyncio.run(scenario())


def test_docker_event_tracker_ignores_events_of_untracked_containers() -> None:
    watch = ContainerWatch()
    watch.event(event("die"))
    assert watch.track("c1").stale
    watch.forget("c1")
    watch.event(event("die"))
    assert not watch.track("c1").ended
