"""The measurements of one system in the `everyday` benchmark."""

from __future__ import annotations

import contextlib
import os
import statistics
import time
from collections.abc import Iterator, Sequence

from benchmarks.scale.idle_memory import memory_megabytes
from benchmarks.support.figures import figure
from benchmarks.support.turns import Turns
from benchmarks.support.visitors import Site, Visit, first_response, longest_wait, visitors


class Samples:
    """What a system is to measure, in the order of `parts`, and the values so far."""

    def __init__(self, system: str, rounds: int, parts: Sequence[str]) -> None:
        self.system = system
        self._rounds = rounds
        self.turns = Turns()
        self.parts = parts
        self.values: dict[str, list[float]] = {}
        self._units: dict[str, str] = {}

    def rounds(self, part: str) -> Iterator[int]:
        """Yield the number of each round of a part. The systems that share `turns` run the same round in between."""
        for number in range(self._rounds):
            self.turns.pass_on((self.parts.index(part), number))
            yield number

    def add(self, name: str, value: float, unit: str) -> None:
        self.values.setdefault(name, []).append(value)
        self._units[name] = unit
        figure("sample", value, unit, of=name, system=self.system, load_average=os.getloadavg()[0])

    @contextlib.contextmanager
    def timing(self, name: str) -> Iterator[None]:
        began = time.monotonic()
        yield
        self.add(name, time.monotonic() - began, "s")

    @contextlib.contextmanager
    def timing_release(self, name: str, site: Site, version: str) -> Iterator[list[Visit]]:
        """Time the command that releases a version of a working site, and record what the site's visitors get."""
        site.wait_until_served()
        with self.timing_first_response(name, site, version) as visits:
            yield visits
        self.add(f"{name}_requests", len(visits), "requests")
        self.add(f"{name}_failed", sum(not visit.is_served for visit in visits), "requests")
        self.add(f"{name}_wait", longest_wait(visits), "s")

    @contextlib.contextmanager
    def timing_first_response(self, name: str, site: Site, version: str) -> Iterator[list[Visit]]:
        """Time a command, and the wait from its start until a version answers."""
        began = time.monotonic()
        with visitors(site) as visits, self.timing(name):
            yield visits
        self.add(f"{name}_answers", first_response(visits, version) - began, "s")

    def add_memory(self, pids: Sequence[int]) -> None:
        """Record the resident size. The proportional size favours stackd, which shares libraries with this benchmark."""
        for name, kind in (("memory", "Rss"), ("memory_pss", "Pss")):
            self.add(name, sum(memory_megabytes(pid)[kind] for pid in pids), "MiB")

    def result(self, name: str) -> float:
        """Return the median, or the sum for requests: a median would hide the failures of one round."""
        return sum(self.values[name]) if self._units[name] == "requests" else statistics.median(self.values[name])

    def is_cost(self, name: str) -> bool:
        """Return True for a time or a size, of which a ratio makes sense."""
        return self._units[name] != "requests"

    def print_results(self) -> None:
        for name, values in self.values.items():
            figure(name, self.result(name), self._units[name], system=self.system, rounds=len(values))
