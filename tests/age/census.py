"""Measures what a simulated node holds, and finds the figures that keep growing."""

import gc
import sys
from collections import Counter, deque
from functools import cache

from stackd.base.records import encode

TOTALS = STATE, MEMORY, SNAPSHOTS = "state: kB", "memory: 1000 blocks", "disk: snapshots"

TOLERANCE, SLACK = 0.02, 10
"""The share and the amount by which a level figure may exceed its earlier maximum. Numbers in names get longer, for example."""
MEMORY_SLACK = 2
"""The same for the allocated blocks. Most of them are code, so a share would hide a leak of one object per deployment."""


def _empty_bounded_caches():
    """Empty each `lru_cache` that has a maximum size. The largest take more than three years to fill."""
    kind = type(cache(len))
    for one in gc.get_objects():
        if type(one) is kind and one.cache_info().maxsize is not None:
            one.cache_clear()


def measure(world):
    _empty_bounded_caches()
    gc.collect()
    found = Counter({MEMORY: sys.getallocatedblocks() // 1000})
    tables = world.cluster.view.tables
    found[STATE] = sum(len(encode(row)) for table in tables.values() for row in table.values()) // 1000
    found.update({f"state: {name}": len(table) for name, table in tables.items()})
    found[SNAPSHOTS] = len(world.target.stored) + len(world.target.pointers)
    found["disk: containers"], found["disk: volumes"] = len(world.host.containers), len(world.host.volumes)
    found["disk: task files"] = len(world.host.states.load())
    for one in gc.get_objects():
        kind = type(one)
        if str(kind.__module__).startswith("stackd."):
            for name in (*getattr(one, "__dict__", ()), *getattr(kind, "__slots__", ())):
                if isinstance(value := getattr(one, name, None), dict | list | set | deque):
                    found[f"memory: {kind.__name__}.{name}"] += len(value)
    return {sys.intern(name): value for name, value in found.items()}


def growing(samples):
    """Return the series whose last quarter is wholly above everything in the first half."""
    series = {name: [one.get(name, 0) for one in samples] for name in samples[-1]}
    half, quarter = len(samples) // 2, len(samples) // 4
    return {name: values for name, values in series.items() if min(values[-quarter:]) > _ceiling(name, max(values[:half]))}


def _ceiling(name, earlier):
    return earlier + MEMORY_SLACK if name == MEMORY else earlier * (1 + TOLERANCE) + SLACK
