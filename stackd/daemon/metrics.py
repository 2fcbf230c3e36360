"""The daemon's Prometheus counters and histograms. `listeners.prometheus` adds gauges for the cluster state.

Other components don't depend on Prometheus: they receive the methods of `Metrics` as callbacks. Names follow Prometheus
conventions (base units, `_total`). Labels here have low cardinality: methods, states and codes.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics
from prometheus_client.core import Metric
from prometheus_client.exposition import generate_latest

_SECONDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
_SIZES = (1, 2, 5, 10, 25, 50, 100, 250, 500, 1000)


class Metrics:
    """The daemon's Prometheus metrics."""

    def __init__(self) -> None:
        # Otherwise each histogram and label adds an unused `_created` series.
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self._registry = CollectorRegistry()
        self._steps = self._histogram(
            "stackd_step_seconds", "Time that the leader takes to compute state changes for one batch of inputs.", _SECONDS
        )
        self._inputs = self._histogram(
            "stackd_step_inputs",
            "Number of inputs (commands, status reports and timers) that the leader processed in one batch.",
            _SIZES,
        )
        self._commits = self._histogram(
            "stackd_commit_seconds", "Time from proposing a Raft entry until it is applied.", _SECONDS
        )
        self._failures = Counter(
            "stackd_entries_not_stored",
            "State changes that could not be written to the Raft log, by error code.",
            ["code"],
            registry=self._registry,
        )
        self._controller_failures = Counter(
            "stackd_controller_failures",
            "Failed runs of the leader's background loops, by controller.",
            ["controller"],
            registry=self._registry,
        )
        self._faults = Counter(
            "stackd_faults",
            "Unexpected exceptions that the manager caught and survived, by area.",
            ["area"],
            registry=self._registry,
        )
        self._calls = Histogram(
            "stackd_call_seconds",
            "Duration of API calls, by method, outcome (an error code, or ok) and handling node (here or leader).",
            ["method", "outcome", "answered"],
            buckets=_SECONDS,
            registry=self._registry,
        )

    def stepped(self, seconds: float, inputs: int) -> None:
        """Record the duration of one pass of the leader's orchestration logic, and the number of commands and status reports
        (`inputs`) that it processed.
        """
        self._steps.observe(seconds)
        self._inputs.observe(inputs)

    def committed(self, seconds: float) -> None:
        self._commits.observe(seconds)

    def not_stored(self, code: str) -> None:
        self._failures.labels(code).inc()

    def controller_failed(self, controller: str) -> None:
        self._controller_failures.labels(controller).inc()

    def fault_contained(self, area: str) -> None:
        self._faults.labels(area).inc()

    def called(self, method: str, outcome: str, answered: str, seconds: float) -> None:
        """Record the duration of a finished RPC call in a Prometheus histogram. `outcome` is an error code or ok, and
        `answered` is here, or leader if the call was forwarded.
        """
        self._calls.labels(method, outcome, answered).observe(seconds)

    def text(self, state: Iterable[Metric]) -> bytes:
        """Return the daemon's counters and histograms, followed by the cluster gauges in `state`, in Prometheus text format."""
        registry = CollectorRegistry()
        registry.register(_StaticCollector(state))
        return generate_latest(self._registry) + generate_latest(registry)

    def _histogram(self, name: str, text: str, buckets: Iterable[float]) -> Histogram:
        return Histogram(name, text, buckets=tuple(buckets), registry=self._registry)


class _StaticCollector:
    """A Prometheus collector that returns a fixed list of metrics."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = tuple(metrics)

    def collect(self) -> Iterator[Metric]:
        yield from self._metrics
