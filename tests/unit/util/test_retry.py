"""Tests of backoff delays and of waiting with a timeout."""

import asyncio

from stackd.util.retry import Backoff, wait_event


def test_backoff_doubles_up_to_the_limit_and_starts_again_after_a_reset():
    backoff = Backoff(1, 5)
    assert [backoff.next_delay() for _ in range(5)] == [1, 2, 4, 5, 5]
    backoff.reset()
    assert backoff.next_delay() == 1


def test_backoff_jitter_shortens_a_delay_by_at_most_half():
    backoff = Backoff(8, 8, jitter=iter([0.0, 0.5, 1.0]).__next__)
    assert [backoff.next_delay() for _ in range(3)] == [8, 6, 4]


def test_wait_event_returns_false_on_timeout_and_true_once_the_event_is_set():
    async def scenario():
        event = asyncio.Event()
        assert not await wait_event(event, 0.001)
        asyncio.get_running_loop().call_soon(event.set)
        assert await wait_event(event, None)

    asyncio.run(scenario())
