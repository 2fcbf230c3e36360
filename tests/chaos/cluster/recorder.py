"""The expected state of a chaos run, kept outside the cluster, and the invariants that are checked against it.

The recorder stores what commands have acknowledged, out of reach of the faults. Running tasks are found in /proc, and every
task writes a start record with its release, slot and node. Nothing in this module queries the cluster.
"""

from __future__ import annotations

import math
import os
import sys
import time
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

STACK_VARIABLE = "STACKD_CHAOS"
"""Environment variable that holds the stack's name in every task of a chaos run."""


class Violation(Exception):
    """An invariant of the chaos run was violated."""


@dataclass
class ExpectedValue[T]:
    """The values that one setting may have, given the requests sent so far.

    `acknowledged` is the last value that a command confirmed. `open` has the values of requests with an unknown outcome.
    `earlier` has the values that an automatic rollback may restore.
    """

    acknowledged: T
    open: set[T] = field(default_factory=set)
    earlier: set[T] = field(default_factory=set)
    may_roll_back: bool = False

    @property
    def possible(self) -> set[T]:
        """Return the values that the cluster may report now."""
        return {self.acknowledged, *self.open, *self.earlier}

    def note_acknowledged(self, value: T) -> None:
        """Record that a request for `value` succeeded, which supersedes all earlier requests."""
        self.earlier = self.possible - {value} if self.may_roll_back else set()
        self.acknowledged = value
        self.open.clear()

    def note_completed(self, value: T) -> None:
        """Record that the service converged on `value`, so that it can no longer roll back."""
        if value == self.acknowledged and not self.open:
            self.earlier.clear()


@dataclass
class Recorder:
    """The expected state and the statistics of a chaos run.

    `releases` is keyed by stack, and `roles` and `availability` by node. `leaving` maps a node to the Unix time until which its
    tasks may have been evicted.
    """

    releases: dict[str, ExpectedValue[int]] = field(default_factory=dict)
    failing: set[tuple[str, int]] = field(default_factory=set)
    """The (stack, release) pairs whose tasks can never start."""
    roles: dict[str, ExpectedValue[str]] = field(default_factory=dict)
    availability: dict[str, ExpectedValue[str]] = field(default_factory=dict)
    leaving: dict[str, float] = field(default_factory=dict)
    counts: dict[str, int] = field(default_factory=dict)
    lowest_running: int = sys.maxsize
    timeline: list[str] = field(default_factory=list)

    def count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def log(self, what: str) -> None:
        """Add a timestamped event to the timeline, which is used to debug a failed run."""
        self.timeline.append(f"{datetime.now(UTC):%H:%M:%S.%f} {what}")

    def next_release(self, stack: str, *, may_roll_back: bool) -> tuple[ExpectedValue[int], int]:
        """Allocate the stack's next release number and mark it as requested. Return the stack's expected value and the
        number.
        """
        expected = self.releases.setdefault(stack, ExpectedValue(0, may_roll_back=may_roll_back))
        release = max(expected.possible) + 1
        expected.open.add(release)
        return expected, release

    def managers(self) -> set[str]:
        """Return the names of the nodes that may be managers."""
        return {name for name, role in self.roles.items() if "manager" in role.possible}

    def certain_managers(self) -> set[str]:
        """Return the names of the nodes that are certain to have the manager role."""
        return {name for name, role in self.roles.items() if role.possible == {"manager"}}

    def begin_drain(self, node: str) -> None:
        self.leaving[node] = math.inf

    def end_drain(self, node: str) -> None:
        self.leaving[node] = time.time()

    def note_long_outage(self, node: str) -> None:
        """Record that a node is returning from an outage that was long enough for its tasks to be rescheduled."""
        self.leaving[node] = max(self.leaving.get(node, 0.0), time.time())


@dataclass(frozen=True)
class StartRecord:
    """The record that a task writes when it starts. `at` is a Unix time."""

    release: int
    slot: str
    node: str
    at: float


def check_release(recorder: Recorder, stack: str, detail: Any) -> None:
    """Check the output of `service inspect -o json` against the expected release.

    Raises Violation if the release is unexpected, or if a release that cannot start is reported as running.
    """
    expected, release, service = recorder.releases[stack], release_in(detail), detail["service"]
    if release not in expected.possible:
        raise Violation(
            f"{stack} has release {release}, expected one of {sorted(expected.possible)} "
            f"(last acknowledged: {expected.acknowledged})"
        )
    if (stack, release) in recorder.failing and (service["converged"] or service["updated"]):
        raise Violation(f"release {release} of {stack} can't run, but is reported as running: {service}")
    if service["converged"]:
        expected.note_completed(release)


def check_expected(what: str, expected: ExpectedValue[str], reported: str) -> None:
    """Raise Violation if the reported value of a setting is not among its expected values."""
    if reported not in expected.possible:
        raise Violation(
            f"{what} is {reported}, expected one of {sorted(expected.possible)} (last acknowledged: {expected.acknowledged})"
        )


def release_in(detail: Any) -> int:
    """Return the release number from the output of `service inspect -o json`."""
    environment = detail["spec"]["container"]["env"]
    for variable in environment:
        name, _, value = variable.partition("=")
        if name == "RELEASE":
            return int(value)
    raise Violation(f"the service has no RELEASE variable: {environment}")


def check_minimum_running(
    floor: int, running: Collection[str], started: Mapping[str, StartRecord], leaving: Mapping[str, float]
) -> None:
    """Raise Violation if fewer than `floor` slots of a service are running.

    `running` has the running slots, and `started` has the latest start record of each slot. A slot whose task was evicted from
    its node lowers the minimum until its replacement starts.
    """
    left = {slot: start for slot, start in started.items() if slot not in running}
    moved = {slot for slot, start in left.items() if start.at <= leaving.get(start.node, -math.inf)}
    if len(running) < floor - len(moved):
        raise Violation(
            f"only {len(running)} slots run ({sorted(running)}), expected at least {floor} minus the evicted slots "
            f"{sorted(moved)}; latest starts of the missing slots: {left}"
        )


def check_starts(records: Path) -> int:
    """Return the number of tasks that started. Raises Violation unless each started exactly once."""
    count = 0
    for path in records.glob("*/*"):
        lines = path.read_text().splitlines()
        if len(lines) != 1:
            raise Violation(f"task {path.name} was started {len(lines)} times: {lines}")
        count += 1
    return count


def check_log(log: Path) -> None:
    """Raise Violation if a daemon's log contains a traceback."""
    before, bug, after = log.read_text(errors="replace").partition("Traceback (most recent call last)")
    if bug:
        raise Violation(f"{log.parent.name} logged a traceback: {before[-300:]}{bug}{after[:3000]}")


def latest_starts(records: Path) -> dict[str, StartRecord]:
    """Return the latest start record of each slot, from a stack's record directory."""
    found: dict[str, StartRecord] = {}
    for path in records.iterdir():
        words = path.read_text().split()
        if len(words) < 3:
            continue  # the task is still writing the file
        start = StartRecord(int(words[0]), words[1], words[2], path.stat().st_mtime)
        if start.slot not in found or found[start.slot].at < start.at:
            found[start.slot] = start
    return found


def processes_of(stack: str, records: Path) -> dict[str, str]:
    """Return the slot, by task ID, of each task of the stack that is running and has written its start record."""
    found: dict[str, str] = {}
    mark, ours = f"{STACK_VARIABLE}={stack}".encode(), os.fsencode(records)
    for proc_dir in Path("/proc").glob("[0-9]*"):
        try:
            cmdline = (proc_dir / "cmdline").read_bytes()
            if not cmdline.startswith(b"sh\0") or ours not in cmdline:
                continue
            environment = (proc_dir / "environ").read_bytes().split(b"\0")
        except OSError:
            continue
        if mark in environment:
            variables = dict(one.decode().partition("=")[::2] for one in environment)
            if (records / variables["TASK"]).exists():
                found[variables["TASK"]] = variables["SLOT"]
    return found
