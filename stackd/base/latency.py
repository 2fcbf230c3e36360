"""A sliding window of latency samples, for computing percentiles."""

from __future__ import annotations

from collections import deque

MAX_SAMPLES = 1_000


class LatencyWindow:
    """The last 1,000 latency samples. One thread records samples; any thread may read them."""

    def __init__(self) -> None:
        self._samples: deque[float] = deque(maxlen=MAX_SAMPLES)

    def record(self, seconds: float) -> None:
        self._samples.append(seconds)

    def percentile(self, quantile: float) -> float:
        """Return the latency in seconds at the given quantile (0 to 1), or 0 if there are no samples."""
        samples = sorted(self._samples.copy())
        return samples[min(len(samples) - 1, int(quantile * len(samples)))] if samples else 0.0
