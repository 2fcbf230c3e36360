"""How long something took the last times."""

from __future__ import annotations

from collections import deque

MEASURED = 1_000


class Latest:
    """The last 1,000 times. One thread notes them, any may ask."""

    def __init__(self) -> None:
        self._took: deque[float] = deque(maxlen=MEASURED)

    def note(self, seconds: float) -> None:
        self._took.append(seconds)

    def within(self, share: float) -> float:
        """The seconds within which this share of them was done; 0 if there were none."""
        took = sorted(self._took.copy())
        return took[min(len(took) - 1, int(share * len(took)))] if took else 0.0
