"""Which images are pulled when (Compose's `pull_policy`), so that one pull serves every task that waits for it.

Without a policy an image is pulled only where it is missing. A policy with a period counts from the last pull that this
daemon made: it may pull more often than asked for, never less.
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


def named_exactly(spec: TaskSpec) -> TaskSpec:
    """With the image by what its tag stood for when the service was defined, where that is known."""
    container = spec.container
    if not container.digest:
        return spec
    image = f"{container.image}@{container.digest}"
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(container, image=image))


def by_tag(spec: ContainerSpec) -> ContainerSpec | None:
    """The same by the tag that people wrote; None if they wrote something else."""
    written = spec.image.removesuffix(f"@{spec.digest}")
    return msgspec.structs.replace(spec, image=written, digest="") if spec.digest and written != spec.image else None


Key = tuple[str, str]
"""Image and platform."""


class Pulls:
    """The pulls of one node. `start` begins one."""

    def __init__(self, start: Callable[[str, str], Future[None]]) -> None:
        self._start = start
        self._pulls: dict[Key, Future[None]] = {}
        self._pulled_at: dict[Key, float] = {}

    def is_due(self, spec: ContainerSpec) -> bool:
        """Whether its policy asks for a pull though the image may be there. Raises ValueError for a policy nobody knows."""
        last = self._pulled_at.get((spec.image, spec.platform), -math.inf)
        period = _period_seconds(spec.pull_policy)
        return period < math.inf and time.monotonic() - last >= period

    async def pull(self, spec: ContainerSpec) -> None:
        """Pull together with every other task that needs it. Cancelling leaves the pull to finish."""
        key = spec.image, spec.platform
        pull = self._pulls.get(key)
        if pull is None or pull.done():
            pull = self._pulls[key] = self._start(*key)
        await asyncio.shield(asyncio.wrap_future(pull))
        self._pulled_at[key] = time.monotonic()


def _period_seconds(policy: str) -> float:
    """After how long an image is pulled anew; infinite for never while it is there."""
    if every := _EVERY.fullmatch(policy):
        return sum(int(number) * _SECONDS[unit] for number, unit in _PART.findall(every[1]))
    if policy not in _PERIODS:
        raise ValueError(f"nothing is built here, nor is any image pulled by the policy {policy}")
    return _PERIODS[policy]
