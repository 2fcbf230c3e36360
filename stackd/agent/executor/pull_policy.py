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

import msgspec

from stackd.spec.stack import ContainerSpec, TaskSpec

_SECONDS = {"w": 604_800, "d": 86_400, "h": 3_600, "m": 60, "s": 1}
_PERIODS = {"": math.inf, "missing": math.inf, "if_not_present": math.inf, "never": math.inf}
_PERIODS |= {"always": 0, "daily": 86_400, "weekly": 604_800}
_PART = re.compile(r"(\d+)([wdhms])")
_EVERY = re.compile(r"every_((?:\d+[wdhms])+)")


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


PullKey = tuple[str, str]
"""An (image, platform) pair."""


class ImagePulls:
    """Deduplicates and schedules a node's image pulls. `start` begins one pull."""

    def __init__(self, start: Callable[[str, str], Future[None]]) -> None:
        self._start = start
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
        """Pull the image, or join a pull that is in progress. Cancelling the caller doesn't cancel the pull."""
        key = spec.image, spec.platform
        pull = self._pulls.get(key)
        if pull is None or pull.done():
            pull = self._pulls[key] = self._start(*key)
        await asyncio.shield(asyncio.wrap_future(pull))
        self._pulled_at[key] = time.monotonic()


def _period_seconds(policy: str) -> float:
    """Return the seconds after which the policy pulls an existing image again, or infinity for never."""
    if every := _EVERY.fullmatch(policy):
        return sum(int(number) * _SECONDS[unit] for number, unit in _PART.findall(every[1]))
    if policy not in _PERIODS:
        raise ValueError(f"unsupported pull_policy {policy}: stackd pulls images but does not build them")
    return _PERIODS[policy]
