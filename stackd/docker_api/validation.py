"""Docker's semantic validation of a service spec, for well-formed values that would only make tasks fail.

Services from stack files may have such values, and keep them when a client sends the spec back.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeVar

from stackd.base.time import MILLISECOND
from stackd.spec.stack import Healthcheck, TaskSpec

T = TypeVar("T")

_CPUS_LEAST = 1_000_000
"""Minimum CPU amount: 0.001 CPUs, in nano-CPUs."""

_MEMORY_LEAST = 4 << 20


def nonsense_in(spec: TaskSpec) -> tuple[str, ...]:
    """Return an error message for each invalid value in the spec."""
    return tuple(_nonsense_in(spec))


def _nonsense_in(spec: TaskSpec) -> Iterator[str]:
    for port, protocol in _twice((port.published, port.protocol) for port in spec.ports if port.published):
        yield f"duplicate published ports provided: {port}/{protocol}"
    for target in _twice(mount.target for mount in spec.container.mounts):
        yield f"duplicate mount point: {target}"
    for amounts in (spec.limits, spec.reservations):
        if 0 < amounts.nano_cpus < _CPUS_LEAST:
            yield f"invalid cpu value {amounts.nano_cpus / 1e9:g}: Must be at least 0.001"
        if 0 < amounts.memory_bytes < _MEMORY_LEAST:
            yield f"invalid memory value {amounts.memory_bytes}: Must be at least 4MiB"
    if (check := spec.container.healthcheck) is not None:
        yield from _hasty(check)


def _hasty(check: Healthcheck) -> Iterator[str]:
    times = {
        "Interval": check.interval_ns,
        "Timeout": check.timeout_ns,
        "StartPeriod": check.start_period_ns,
        "StartInterval": check.start_interval_ns,
    }
    for name, value in times.items():
        if value and value < MILLISECOND:
            yield f"{name} in HealthConfig cannot be less than 1ms"
    if check.retries and check.retries < 0:
        yield "Retries in HealthConfig cannot be negative"


def _twice(items: Iterable[T]) -> Iterator[T]:
    seen: set[T] = set()
    for item in items:
        if item in seen:
            yield item
        seen.add(item)
