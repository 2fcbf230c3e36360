"""Implements Compose's `pull_policy`, and shares one pull among all tasks that wait for the same image.

By default an image is pulled only if it is missing. A periodic policy counts from this daemon process's last pull, so it may
pull more often than requested, but never less.
"""

from __future__ import annotations

import asyncio
import math
import re
import time
from collections.abc import Callable
from concurrent.futures import Future
from dataclasses import dataclass

import msgspec

from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.images.rate_limit import RateLimitError
from stackd.images.rejected_login import RejectedLoginError
from stackd.spec.stack import ContainerSpec, TaskSpec
from stackd.util.retry import Backoff
from stackd.util.shielding import shielded

RETRY_SECONDS = 1.0, 60.0
"""First and longest pause before a registry is asked again for an image, after a transient failure."""

RATE_LIMIT_RETRY_SECONDS = 30.0, 900.0
"""The same after a rate limit, unless the registry names the time."""

MAX_RETRY_AFTER_SECONDS = 6 * 3600
"""Longest pause that a registry can ask for. It is the period of Docker Hub's quota."""

IMAGES_REMEMBERED = 1000
"""Number of images whose last pull or failure is remembered. Forgetting one only makes its next pull earlier."""

_SECONDS = {"w": 604_800, "d": 86_400, "h": 3_600, "m": 60, "s": 1}
_PERIODS = {"": math.inf, "missing": math.inf, "if_not_present": math.inf, "never": math.inf}
_PERIODS |= {"always": 0, "daily": 86_400, "weekly": 604_800}
_PART = re.compile(r"(\d+)([wdhms])")
_EVERY = re.compile(r"every_((?:\d{1,9}[wdhms])+)")


def pin_image_digest(spec: TaskSpec) -> TaskSpec:
    """Return the spec with its image pinned to the digest that the tag had at deploy time, if that digest is known."""
    container = spec.container
    if not container.digest:
        return spec
    image = f"{container.image}@{container.digest}"
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(container, image=image))


def unpin_image_digest(spec: ContainerSpec) -> ContainerSpec | None:
    """Return the spec with the original tag instead of the pinned digest, or None if stackd didn't pin the image."""
    tagged = spec.image.removesuffix(f"@{spec.digest}")
    return msgspec.structs.replace(spec, image=tagged, digest="") if spec.digest and tagged != spec.image else None


def missing_image_fault(image: str, cause: str, unpin_command: str) -> TaskFault:
    """Return the fault with which a pinned task waits for its recorded image. Another one may convert its data for good."""
    message = f"this node lacks the recorded build of {image}, and no other may replace it: {cause}"
    return TaskFault("agent.image.gone", f"{message}; to run what has the tag now, run `{unpin_command}`", retry=Retry.LATER)


def gone_build_fault(image: str, image_id: str, unpin_command: str) -> TaskFault:
    return missing_image_fault(image, f"{image_id[:19]} was deleted, and can be loaded again from a copy", unpin_command)


PullKey = tuple[str, str]
"""An (image, platform) pair."""


@dataclass(frozen=True, slots=True)
class _Pause:
    """A recent transient failure of an image pull with the credentials `login`. Until the event loop time `until`, pulls raise
    the same error without asking the registry.
    """

    error: StackdError
    login: object
    backoff: Backoff
    until: float


class ImagePulls:
    """Deduplicates and schedules a node's image pulls. `start` begins one pull, and `login_of` returns the cluster's login for
    an image. After a failed pull, a new login is tried without the usual backoff.
    """

    def __init__(self, start: Callable[[str, str], Future[None]], login_of: Callable[[str], object] = lambda _: None) -> None:
        self._start = start
        self._login_of = login_of
        self._pauses: dict[PullKey, _Pause] = {}
        self._pulls: dict[PullKey, Future[None]] = {}
        self._pulled_at: dict[PullKey, float] = {}

    def is_due(self, spec: ContainerSpec) -> bool:
        """Return True if the pull policy requires a pull even if the image exists. Raises ValueError for an unsupported
        policy.
        """
        last = self._pulled_at.get((spec.image, spec.platform), -math.inf)
        period = _period_seconds(spec.pull_policy)
        return period < math.inf and time.monotonic() - last >= period

    async def pull(self, spec: ContainerSpec) -> None:
        """Pull the image, or join a pull that is in progress. Cancelling the caller doesn't cancel the pull.

        For a growing time after a transient failure, raise that error again without asking the registry.
        """
        key, login = (spec.image, spec.platform), self._login_of(spec.image)
        pause = self._pauses.get(key)
        if pause is not None and pause.login == login and asyncio.get_running_loop().time() < pause.until:
            raise pause.error.with_traceback(None)
        pull = self._pulls.get(key)
        if pull is None or pull.done():
            self._forget_old()
            pull = self._pulls[key] = self._start(*key)
        try:
            await shielded(asyncio.wrap_future(pull))
        except StackdError as error:
            if isinstance(error, RejectedLoginError):
                error.retry = Retry.LATER  # unlike a command, a task can wait for the login to be renewed
            if error.retry is Retry.LATER and error.code.startswith("image."):
                self._pause(key, login, error)
            raise
        self._pauses.pop(key, None)
        self._pulled_at.pop(key, None)  # the oldest comes first
        self._pulled_at[key] = time.monotonic()

    def _forget_old(self) -> None:
        self._pulls = {key: pull for key, pull in self._pulls.items() if not pull.done()}
        for known in (self._pulled_at, self._pauses):
            while len(known) >= IMAGES_REMEMBERED:
                del known[next(iter(known))]

    def _pause(self, key: PullKey, login: object, error: StackdError) -> None:
        before = self._pauses.get(key)
        if before is not None and before.error is error:
            return  # another task has waited for the same pull
        if before is not None and type(before.error) is type(error):
            backoff = before.backoff
        else:
            backoff = Backoff(*(RATE_LIMIT_RETRY_SECONDS if isinstance(error, RateLimitError) else RETRY_SECONDS))
        requested = min(error.after_seconds, MAX_RETRY_AFTER_SECONDS) if isinstance(error, RateLimitError) else 0
        until = asyncio.get_running_loop().time() + (requested or backoff.next_delay())
        self._pauses[key] = _Pause(error, login, backoff, until)


def _period_seconds(policy: str) -> float:
    """Return the seconds after which the policy pulls an existing image again, or infinity for never."""
    if every := _EVERY.fullmatch(policy):
        return sum(int(number) * _SECONDS[unit] for number, unit in _PART.findall(every[1]))
    if policy not in _PERIODS:
        raise ValueError(f"unsupported pull_policy {policy}: stackd pulls images but does not build them")
    return _PERIODS[policy]
