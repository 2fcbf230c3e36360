"""A sliding window of latency samples, for computing percentiles."""

from __future__ import annotations

from collections import deque

MEASURED = 1_000


class Latest:
    """The last 1,000 latency samples. One thread records samples; any thread may read them."""

    def __init__(self) -> None:
        self._took: deque[float] = deque(maxlen=MEASURED)

    def note(self, seconds: float) -> None:
        self._took.append(seconds)

    def within(self, share: float) -> float:
        """Return the latency in seconds at the given quantile (0 to 1), or 0 if there are no samples."""
        took = sorted(self._took.copy())
        return took[min(len(took) - 1, int(share * len(took)))] if took else 0.0
