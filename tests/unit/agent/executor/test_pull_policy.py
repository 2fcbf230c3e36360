"""The pauses between the attempts of a failing image pull, in virtual time."""

from __future__ import annotations

import asyncio
from concurrent.futures import Future

import pytest

from stackd.agent.executor.pull_policy import ImagePulls
from stackd.base.errors import Retry, StackdError
from stackd.images.rate_limit import RateLimitError
from stackd.images.rejected_login import RejectedLoginError
from stackd.spec.stack import ContainerSpec
from tests.support.simulator.loop import run as in_virtual_time


def attempts(error, seconds: int, login_at: float = 1e9) -> list[int]:
    """Ask for an image every second, and return the times at which a pull was started. Every pull fails with `error()`."""
    times = []

    async def main() -> None:
        loop = asyncio.get_running_loop()
        begin = loop.time()

        def start(image: str, platform: str) -> Future[None]:
            times.append(round(loop.time() - begin))
            failed: Future[None] = Future()
            failed.set_exception(error())
            return failed

        pulls = ImagePulls(start, lambda _: loop.time() - begin >= login_at)
        for _ in range(seconds):
            with pytest.raises(StackdError):
                await pulls.pull(ContainerSpec(image="web:1"))
            await asyncio.sleep(1)

    in_virtual_time(main())
    return times


def test_transient_image_pull_failures_are_retried_with_increasing_delays() -> None:
    times = attempts(lambda: StackdError("image.registry.unreachable", "503", retry=Retry.LATER), 200)
    assert times == [0, 1, 3, 7, 15, 31, 63, 123, 183]


def test_image_pull_waits_for_a_registry_rate_limit_to_end_unless_the_login_changes() -> None:
    assert attempts(lambda: RateLimitError("docker.io", "limit"), 100) == [0, 30, 90]
    assert attempts(lambda: RateLimitError("docker.io", "limit", 70), 100) == [0, 70]
    assert attempts(lambda: RateLimitError("docker.io", "limit", 3600), 100, login_at=10) == [0, 10]


def test_permanent_image_pull_failure_causes_no_backoff() -> None:
    assert attempts(lambda: StackdError("image.registry.missing", "no such tag"), 3) == [0, 1, 2]


def test_rejected_login_is_retried_with_a_backoff_and_a_new_login_at_once() -> None:
    assert attempts(lambda: RejectedLoginError("docker.io", "expired"), 12, login_at=10) == [0, 1, 3, 7, 10]


def test_only_the_latest_pulls_are_remembered(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stackd.agent.executor.pull_policy.IMAGES_REMEMBERED", 2)
    done: Future[None] = Future()
    done.set_result(None)
    pulls, specs = ImagePulls(lambda *_: done), [ContainerSpec(image=f"web:{n}", pull_policy="daily") for n in range(3)]
    for spec in specs:
        asyncio.run(pulls.pull(spec))
    assert list(map(pulls.is_due, specs)) == [True, False, False]
