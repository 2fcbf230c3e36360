"""The delivery attempts for one set of notification targets. Each target has its own request and its own delay before a retry,
so one that fails or hangs delays no other.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Container, Iterable, Mapping

from stackd.base.errors import Retry, StackdError
from stackd.base.time import HOUR, MINUTE, SECOND, Clock, Instant, after
from stackd.notify.http_post import RateLimited

PATIENCE_SECONDS = 2.0
"""Time for which a pass waits for a request. A slower one continues in the background."""

RETRY_DELAY = MINUTE
GIVE_UP_AFTER = HOUR

Undelivered = Mapping[str, StackdError | None]
"""The error of each message that a target lacks, by key. None means that its first request is still under way."""


class Attempts:
    """Tracks which target has received which message. `on_late_result` is called when a background request ends."""

    def __init__(self, clock: Clock, on_late_result: Callable[[], None]) -> None:
        self._clock = clock
        self._on_late_result = on_late_result
        self._began: dict[str, Instant] = {}
        self._delivered: set[tuple[str, str]] = set()
        self._errors: dict[tuple[str, str], StackdError] = {}
        self._not_before: dict[tuple[str, str], Instant] = {}
        self._limits: dict[str, tuple[Instant, RateLimited]] = {}
        """The end of each target's last rate limit, which holds back new messages too."""
        self._requests: dict[str, asyncio.Task[None]] = {}

    def begin(self, keys: Iterable[str]) -> None:
        """Start a round for the messages with these keys, and forget the attempts of those that are no longer due."""
        self._began = {key: self._began.get(key, self._clock.now()) for key in keys}
        self._delivered = {pair for pair in self._delivered if pair[1] in self._began}
        self._errors = {pair: error for pair, error in self._errors.items() if pair[1] in self._began}
        self._not_before = {pair: self._not_before[pair] for pair in self._errors}

    def end_delays(self) -> None:
        """Make every failed delivery due now."""
        self._not_before = dict.fromkeys(self._not_before, self._clock.now())

    def lacks(self, target: str, key: str) -> bool:
        return (target, key) not in self._delivered

    def is_due(self, target: str, key: str) -> bool:
        """Return True if a target lacks a message, and has neither failed to take it recently nor asked for a pause."""
        if self._limit_of(target) is not None:
            return False
        return self.lacks(target, key) and self._clock.now() >= self._not_before.get((target, key), 0)

    async def deliver(self, target: str, keys: Collection[str], send: Callable[[], Awaitable[None]]) -> Undelivered:
        """Call `send` to deliver messages, unless the target is busy, or has failed recently and none of them is new."""
        if (earlier := self._requests.get(target)) is not None and earlier.done():
            self._requests.pop(target).result()
        if target not in self._requests and any(self.is_due(target, key) for key in keys):
            request = self._requests[target] = asyncio.create_task(self._request(target, keys, send))
            await asyncio.wait((request,), timeout=PATIENCE_SECONDS)
            if request.done():
                self._requests.pop(target).result()
            else:
                request.add_done_callback(lambda _: self._on_late_result())
        return {key: self._limit_of(target) or self._errors.get((target, key)) for key in keys if self.lacks(target, key)}

    def _limit_of(self, target: str) -> RateLimited | None:
        if target not in self._limits:
            return None
        end, error = self._limits[target]
        return error if self._clock.now() < end else None

    async def _request(self, target: str, keys: Collection[str], send: Callable[[], Awaitable[None]]) -> None:
        try:
            await send()
        except StackdError as error:
            if isinstance(error, RateLimited):
                self._limits[target] = after(self._clock.now(), int(error.seconds * SECOND)), error
            self._errors |= {(target, key): error for key in keys}
            self._not_before |= {(target, key): after(self._clock.now(), RETRY_DELAY) for key in keys}
        else:
            self._delivered |= {(target, key) for key in keys}

    def finished(self, results: Iterable[Undelivered], problems: Container[str]) -> set[str]:
        """Return the keys that need no retry, because they were delivered, have failed permanently or have been retried for an
        hour. `problems` are retried until some target has received them, and every message outlasts a rate limit.
        """
        received, now = {key for _, key in self._delivered}, self._clock.now()

        def is_given_up(key: str, error: StackdError | None) -> bool:
            if isinstance(error, RateLimited):
                return False
            is_final = error is not None and (error.retry is Retry.NEVER or now - self._began[key] >= GIVE_UP_AFTER)
            return is_final and (key in received or key not in problems)

        return self._began.keys() - {key for one in results for key, error in one.items() if not is_given_up(key, error)}
