"""Shielded work outlives a cancelled waiter, and its failure belongs to whoever asks for it."""

import asyncio

import pytest

from stackd.util.shielding import shielded


def test_waiter_gets_the_result():
    assert asyncio.run(shielded(asyncio.sleep(0, "done"))) == "done"


def test_failure_after_a_cancelled_wait_reaches_the_next_waiter_and_is_not_logged():
    async def story():
        loop = asyncio.get_running_loop()
        loop.set_exception_handler(lambda _loop, context: logged.append(context))
        work = loop.create_future()
        waiter = asyncio.create_task(shielded(work))
        await asyncio.sleep(0)
        waiter.cancel()
        await asyncio.wait([waiter])
        work.set_exception(OSError("late"))
        await asyncio.sleep(0)
        with pytest.raises(OSError, match="late"):
            await shielded(work)

    logged = []
    asyncio.run(story())
    assert logged == []
