"""The pauses between early health checks."""

import asyncio

import pytest

from stackd.agent.executor.docker.early_checks import LOOK_SECONDS, LOOKS_MAX, MARGIN_SECONDS, CheckPauses
from tests.support.simulator.loop import run


def check_times(pause_seconds, listens_after, count, **options):
    """Return the times of a container's first checks, and the number of looks at its sockets."""
    looks = []

    async def main():
        now = asyncio.get_running_loop().time
        began = now()

        def is_listening():
            looks.append(now())
            return now() - began >= listens_after

        pauses = CheckPauses(is_listening, **options)
        times = []
        for _ in range(count):
            await pauses.pause(pause_seconds)
            times.append(now() - began)
        return times

    return run(main()), len(looks)


def test_only_the_pause_in_which_the_program_begins_to_listen_is_cut_short():
    times, _ = check_times(0.5, listens_after=0.6, count=3)
    assert times == pytest.approx([0.5, 0.6, 1.1], abs=LOOK_SECONDS)


def test_a_program_with_ports_is_checked_less_often_only_until_it_listens():
    times, _ = check_times(0.2, listens_after=1.9, count=3, expects_listener=True)
    assert times == pytest.approx([1.4, 1.9, 2.1], abs=LOOK_SECONDS + 0.01)


@pytest.mark.parametrize("expects_listener", [False, True])
@pytest.mark.parametrize("pause_seconds", [0.2, 0.5, 1])
def test_a_program_that_opens_no_port_is_checked_within_two_seconds(pause_seconds, expects_listener):
    (first,), _ = check_times(pause_seconds, listens_after=1000, count=1, expects_listener=expects_listener)
    left_to_docker = 3 * MARGIN_SECONDS
    assert round(first + left_to_docker, 3) <= 2


def test_a_long_start_interval_stays_as_the_file_has_set_it():
    assert check_times(5, listens_after=1, count=2) == (pytest.approx([5, 10]), 0)


def test_a_program_that_never_listens_keeps_its_pace_and_costs_a_limited_number_of_looks():
    times, looks = check_times(1, listens_after=1000, count=60)
    assert (times[-1], looks) == (pytest.approx(60), LOOKS_MAX)
