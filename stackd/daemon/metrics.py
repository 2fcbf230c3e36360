"""The counters that the daemon keeps for Prometheus; `scraping` adds a look at the state.

The parts know nothing of Prometheus: they are handed the methods of `Metrics` as meters. Names follow its conventions
(base units, `_total`); labels hold only what is few: methods, states, codes, never names of services or tasks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from prometheus_client import CollectorRegistry, Counter, Histogram, disable_created_metrics
from prometheus_client.core import Metric
from prometheus_client.exposition import generate_latest

_SECONDS = (0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
_SIZES = (1, 2, 5, 10, 25, 50, 100, 250, 500, 1000)


class Metrics:
    """The daemon's meters."""

    def __init__(self) -> None:
        # Else each histogram and label is a series more, which nobody looks at.
        disable_created_metrics()  # type: ignore[no-untyped-call]
        self._registry = CollectorRegistry()
        self._steps = self._histogram("stackd_step_seconds", "Time that one decision of the engine took.", _SECONDS)
        self._inputs = self._histogram("stackd_step_inputs", "Inputs decided on in one step.", _SIZES)
        self._commits = self._histogram("stackd_commit_seconds", "From proposing an entry until it was applied.", _SECONDS)
        self._failures = Counter(
            "stackd_entries_not_stored", "Decisions that could not be stored, by error code.", ["code"], registry=self._registry
        )
        self._calls = Histogram(
            "stackd_call_seconds",
            "Calls of the API, by method, outcome (an error's code, or ok) and who answered (here, or the leader).",
            ["method", "outcome", "answered"],
            buckets=_SECONDS,
            registry=self._registry,
        )

    def stepped(self, seconds: float, inputs: int) -> None:
        """The engine has decided on `inputs` inputs."""
        self._steps.observe(seconds)
        self._inputs.observe(inputs)

    def committed(self, seconds: float) -> None:
        self._commits.observe(seconds)

    def not_stored(self, code: str) -> None:
        self._failures.labels(code).inc()

    def called(self, method: str, outcome: str, answered: str, seconds: float) -> None:
        """A call has ended (`api.rpc.metrics.Called`)."""
        self._calls.labels(method, outcome, answered).observe(seconds)

    def text(self, state: Iterable[Metric]) -> bytes:
        """Everything in Prometheus' text form, `state` included."""
        registry = CollectorRegistry()
        registry.register(_Fixed(state))
        return generate_latest(self._registry) + generate_latest(registry)

    def _histogram(self, name: str, text: str, buckets: Iterable[float]) -> Histogram:
        return Histogram(name, text, buckets=tuple(buckets), registry=self._registry)


class _Fixed:
    """Metrics that were gathered before."""

    def __init__(self, metrics: Iterable[Metric]) -> None:
        self._metrics = tuple(metrics)

    def collect(self) -> Iterator[Metric]:
        yield from self._metrics
