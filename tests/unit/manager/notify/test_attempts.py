"""A target's rate limit holds back all of its messages."""

from __future__ import annotations

import asyncio

from stackd.base.errors import Retry
from stackd.manager.notify.attempts import Attempts
from stackd.notify.http_post import RateLimited
from tests.support.builders.live_manager import play
from tests.support.simulator.loop import VirtualClock


def test_rate_limit_delays_old_and_new_messages_and_gives_up_none() -> None:
    sent = []

    async def send() -> None:
        sent.append(len(sent))
        if len(sent) == 1:
            limited = RateLimited("news.refused", "HTTP 429", retry=Retry.LATER)
            limited.seconds = 3600
            raise limited

    async def story(_manager) -> None:
        attempts = Attempts(VirtualClock(), lambda: None)

        async def finished(*keys: str) -> set[str]:
            attempts.begin(keys)
            return attempts.finished([await attempts.deliver("forge", (key,), send) for key in keys], ())

        attempts.begin(["old"])
        await asyncio.sleep(120)
        assert await finished("old") == set()
        await asyncio.sleep(3540)
        assert (await finished("old", "new"), len(sent)) == (set(), 1)
        await asyncio.sleep(61)
        assert await finished("old", "new") == {"old", "new"}

    play(story)
