"""Docker's semantic validation of a service spec, for well-formed values that would only make tasks fail.

Services from stack files may have such values, and keep them when a client sends the spec back.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from stackd.base.time import MILLISECOND
from stackd.spec.stack import Healthcheck, TaskSpec

_MIN_NANO_CPUS = 1_000_000
"""Minimum CPU amount: 0.001 CPUs, in nano-CPUs."""

_MIN_MEMORY_BYTES = 4 << 20


def validation_errors(spec: TaskSpec) -> tuple[str, ...]:
    """Return an error message for each invalid value in the spec."""
    return tuple(_validation_errors(spec))


def _validation_errors(spec: TaskSpec) -> Iterator[str]:
    for port, protocol in _duplicates((port.published, port.protocol) for port in spec.ports if port.published):
        yield f"EndpointSpec: duplicate published ports provided: {port}/{protocol}"
    for target in _duplicates(mount.target for mount in spec.container.mounts):
        yield f"ContainerSpec: duplicate mount point: {target}"
    for amounts in (spec.limits, spec.reservations):
        if 0 < amounts.nano_cpus < _MIN_NANO_CPUS:
            yield f"invalid cpu value {amounts.nano_cpus / 1e9:g}: Must be at least 0.001"
        if 0 < amounts.memory_bytes < _MIN_MEMORY_BYTES:
            yield f"invalid memory value {amounts.memory_bytes}: Must be at least 4MiB"
    if (check := spec.container.healthcheck) is not None:
        yield from _healthcheck_errors(check)


def _healthcheck_errors(check: Healthcheck) -> Iterator[str]:
    times = {
        "Interval": check.interval_ns,
        "Timeout": check.timeout_ns,
        "StartPeriod": check.start_period_ns,
        "StartInterval": check.start_interval_ns,
    }
    for name, value in times.items():
        if value and value < MILLISECOND:
            yield f"ContainerSpec: {name} in HealthConfig cannot be less than 1ms"
    if check.retries and check.retries < 0:
        yield "ContainerSpec: Retries in HealthConfig cannot be negative"


def _duplicates[T](items: Iterable[T]) -> Iterator[T]:
    seen: set[T] = set()
    for item in items:
        if item in seen:
            yield item
        seen.add(item)
