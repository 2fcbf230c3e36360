"""A requested look is newer than its request, and neither a caller nor the task's end leaves anybody waiting."""

import asyncio

from stackd.agent.tasks.requested_looks import RequestedLooks
from tests.support.simulator.loop import run


class SlowLooks:
    """Each look takes a second."""

    def __init__(self):
        self.finished = 0
        self.requests = RequestedLooks(self._look)

    async def _look(self):
        await asyncio.sleep(1)
        self.finished += 1

    async def start(self):
        serving = asyncio.create_task(self.requests.serve())
        await asyncio.sleep(0)
        return serving


def test_requests_during_a_look_share_the_next_one():
    async def main():
        looks = SlowLooks()
        serving = await looks.start()
        first = asyncio.create_task(looks.requests.request())
        await asyncio.sleep(0.5)
        await asyncio.gather(looks.requests.request(), looks.requests.request())
        assert first.done()
        assert looks.finished == 2
        await asyncio.sleep(10)
        assert looks.finished == 2
        serving.cancel()

    run(main())


def test_look_is_finished_although_its_caller_has_left():
    async def main():
        looks = SlowLooks()
        serving = await looks.start()
        request = asyncio.create_task(looks.requests.request())
        await asyncio.sleep(0.5)
        request.cancel()
        await asyncio.sleep(1)
        assert looks.finished == 1
        serving.cancel()

    run(main())


def test_nobody_waits_for_a_task_that_does_not_run():
    async def main():
        looks = SlowLooks()
        await looks.requests.request()
        serving = await looks.start()
        first = asyncio.create_task(looks.requests.request())
        await asyncio.sleep(0.2)
        second = asyncio.create_task(looks.requests.request())
        await asyncio.sleep(0.2)
        serving.cancel()
        await asyncio.gather(first, second, looks.requests.request())
        assert looks.finished == 0

    run(main())
