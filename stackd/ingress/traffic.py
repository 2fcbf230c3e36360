"""Request counts of an ingress proxy: read from HAProxy's counters, and reported to the leader as increments."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterable, Mapping
from itertools import zip_longest
from types import MappingProxyType

from stackd.base.ids import TaskId
from stackd.base.records import Record

STATUS_CLASSES = ("2xx", "3xx", "4xx", "5xx")
"""The classes in which responses are counted. The first includes the 101 that opens a WebSocket."""

LATENCY_BOUNDS_MS = (5, 10, 25, 50, 100, 250, 500, 1_000, 2_500, 10_000)

Counts = tuple[int, ...]
"""The number of responses in each of STATUS_CLASSES. For a route, it continues with the number that took longer than each of
LATENCY_BOUNDS_MS.
"""

ServerCounts = Mapping[tuple[str, str], Counts]
"""HAProxy's running totals, by backend and server."""

CanaryBackend = tuple[str, frozenset[str]]
"""An HAProxy backend with the names of its canary servers."""

_COUNTER = re.compile(r" gpc\d+=(\d+)")
_KEY = re.compile(r" key=(\w+)")
_FAILED_ANSWERS = re.compile(r" key=(\S+\.\S+) .*conn_cnt=(\d+)")
_NO_COUNTS: ServerCounts = MappingProxyType({})
_COUNTER_RANGE = 2**32


class TrafficReport(Record):
    """The responses of one ingress proxy since its previous report, by route name and by task. A task's 5xx count includes the
    requests that it failed to answer.

    `compared` has the counts for comparing canary tasks with the old tasks of the same route, starting when the canary could
    first get requests. It leaves out requests that selected the canary by header, so that both versions are judged on the same
    mix of requests.

    `failed` has the number of 5xx that each task has sent itself, without any 503 that has `Retry-After`.
    """

    routes: tuple[tuple[str, Counts], ...] = ()
    tasks: tuple[tuple[TaskId, Counts], ...] = ()
    compared: tuple[tuple[TaskId, Counts], ...] = ()
    failed: tuple[tuple[TaskId, int], ...] = ()


def add_counts(first: Counts, second: Counts) -> Counts:
    return tuple(one + other for one, other in zip_longest(first, second, fillvalue=0))


def parse_route_counters(table: str) -> dict[str, Counts]:
    """Parse the output of `show table` into the counters of each route ID."""
    lines = ((_KEY.search(line), line) for line in table.splitlines())
    return {key[1]: tuple(map(int, _COUNTER.findall(line))) for key, line in lines if key}


def parse_server_counters(stat: str) -> dict[tuple[str, str], Counts]:
    """Parse the servers in the output of `show stat` into the counters of each (backend, server)."""
    head, *lines = stat.removeprefix("# ").splitlines() or [""]
    columns = (("hrsp_1xx", "hrsp_2xx"), ("hrsp_3xx",), ("hrsp_4xx",), ("hrsp_5xx", "econ", "eresp"))
    header = head.split(",")
    rows = (dict(zip(header, line.split(","), strict=False)) for line in lines if line)
    return {
        (row["pxname"], row["svname"]): tuple(sum(int(row.get(name) or 0) for name in names) for names in columns)
        for row in rows
        if "." in row.get("svname", "")
    }


def parse_failed_answers(table: str) -> ServerCounts:
    """Parse the output of `show table` into the one counter of each server, whose backend the table doesn't name."""
    return {("", server): (int(count),) for server, count in _FAILED_ANSWERS.findall(table)}


class TrafficMeter:
    """Turns readings of HAProxy's running totals into increments, and keeps them until they are reported. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._previous: tuple[Mapping[str, Counts], ServerCounts, ServerCounts] | None = None
        self._routes: dict[str, Counts] = {}
        self._for_history: dict[str, Counts] = {}
        self._tasks: dict[TaskId, Counts] = {}
        self._failed: dict[TaskId, Counts] = {}
        self._previous_compared: Mapping[CanaryBackend, ServerCounts] = {}
        self._compared: dict[TaskId, Counts] = {}

    @property
    def has_errors(self) -> bool:
        """Return True if a route has 5xx responses that are yet to be reported."""
        with self._lock:
            return any(counts[STATUS_CLASSES.index("5xx")] for counts in self._routes.values())

    def restart(self) -> None:
        """Record that HAProxy has just been started, so that its counters are known to begin at zero. That isn't so for an
        HAProxy that was already running when the daemon started.
        """
        self._previous = {}, {}, {}
        self._previous_compared = {}

    def record(
        self, routes: Mapping[str, Counts], servers: ServerCounts, names: Mapping[str, str], failed: ServerCounts = _NO_COUNTS
    ) -> None:
        """Add the increase of HAProxy's request counters since the previous reading. `names` has the route names by ID."""
        old_routes, old_servers, old_failed = self._previous or (routes, servers, failed)
        self._previous = routes, servers, failed
        with self._lock:
            for id in routes.keys() & names.keys():
                if any(new := _increase(old_routes.get(id, ()), routes[id])):
                    self._routes[names[id]] = add_counts(self._routes.get(names[id], ()), new)
                    self._for_history[names[id]] = add_counts(self._for_history.get(names[id], ()), new)
            _add_by_task(self._tasks, old_servers, servers)
            _add_by_task(self._failed, old_failed, failed)

    def record_compared(self, readings: Mapping[CanaryBackend, ServerCounts]) -> bool:
        """Add the increase of the request counters of the HAProxy backends that have canary tasks, and return True if there are
        counts to report. The first reading after a backend's canary has changed only sets the baseline.
        """
        previous, self._previous_compared = self._previous_compared, readings
        with self._lock:
            for backend in readings.keys() & previous.keys():
                _add_by_task(self._compared, previous[backend], readings[backend])
            return bool(self._compared)

    def take_for_history(self) -> dict[str, Counts]:
        """Return and reset a second copy of the routes' counts, which doesn't depend on a leader."""
        with self._lock:
            routes, self._for_history = self._for_history, {}
        return routes

    def take(self) -> TrafficReport | None:
        """Return the request counts that have accumulated since the last call and reset them, or return None if there
        are none.
        """
        with self._lock:
            routes, tasks, self._routes, self._tasks = self._routes, self._tasks, {}, {}
            compared, self._compared = self._compared, {}
            failed, self._failed = self._failed, {}
        if not (routes or tasks or compared or failed):
            return None
        return TrafficReport(
            routes=tuple(routes.items()),
            tasks=tuple(tasks.items()),
            compared=tuple(compared.items()),
            failed=tuple((task, count) for task, (count,) in failed.items()),
        )


def _add_by_task(totals: dict[TaskId, Counts], before: ServerCounts, after: ServerCounts) -> None:
    """Add the increase between two readings of HAProxy's per-server counters to `totals`, which is keyed by task."""
    for key, counts in after.items():
        if any(new := _increase(before.get(key, ()), counts)):
            task = TaskId(key[1].rpartition(".")[0])
            totals[task] = add_counts(totals.get(task, ()), new)


def _increase(before: Iterable[int], after: Counts) -> Counts:
    """Return the increase between two readings of HAProxy's counters. A counter that decreased has wrapped around or been
    reset.
    """
    pairs = zip_longest(before, after, fillvalue=0)
    return tuple(
        new - old if new >= old else (new - old) % _COUNTER_RANGE if old > _COUNTER_RANGE // 2 else new for old, new in pairs
    )
