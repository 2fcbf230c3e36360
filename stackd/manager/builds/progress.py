"""The progress and the last lines of recent builds, in the leader's memory. The builder keeps their whole logs."""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from stackd.api.control.builders import SourceWaitsView
from stackd.api.views import SourceView, StatusView
from stackd.base.control_characters import escape_controls

KEPT_BUILDS = 16
KEPT_LINES = 500
LINE_LENGTH = 500

_STEP = re.compile(r"#\d+ \[(?:[^\]]* )?(\d+)/(\d+)\] ")
"""The line with which BuildKit begins an instruction, such as `#7 [assets 2/5] RUN make`."""


class BuildLog:
    """One build's `activity`, and the last lines of the `run` that its node has started."""

    def __init__(self) -> None:
        self.activity = ""
        self.step = ""
        self.run = ""
        self.next_line = 0
        self.lines: deque[str] = deque(maxlen=KEPT_LINES)

    def follow(self, run: str) -> None:
        """Start again if the node has."""
        if run != self.run:
            self.run = run
            self.step = ""
            self.next_line = 0
            self.lines.clear()

    def add(self, lines: Sequence[str], next_line: int) -> None:
        self.next_line = next_line
        for line in lines:
            self.lines.append(escape_controls(line[:LINE_LENGTH]))
            if found := _STEP.match(self.lines[-1]):
                self.step = f"step {found[1]} of {found[2]}"

    def lines_from(self, run: str, first_line: int) -> tuple[str, ...]:
        """Return the lines that a reader lacks who has read `run` up to `first_line`."""
        unread = self.next_line - first_line if run == self.run else self.next_line
        return tuple(self.lines)[-unread:] if unread > 0 else ()


class BuildProgress:
    """The logs of builds by their keys, and why each other build `waits`."""

    def __init__(self) -> None:
        self.waits: Mapping[str, str] = {}
        self._logs: dict[str, BuildLog] = {}

    def open(self, key: str) -> BuildLog:
        """Return a new log for a build, and forget the oldest of those that have ended."""
        self._logs.pop(key, None)
        ended = [other for other, log in self._logs.items() if not log.activity]
        for other in ended[:-KEPT_BUILDS]:
            del self._logs[other]
        self._logs[key] = BuildLog()
        return self._logs[key]

    def find(self, key: str) -> BuildLog | None:
        return self._logs.get(key)

    def describe(self, key: str) -> str:
        """Return what happens to a build now, or "" if no builder has it."""
        log = self._logs.get(key)
        if log is None or not log.activity:
            return self.waits.get(key, "")
        return ", ".join(filter(None, (log.activity, log.step)))

    def add_to(self, status: StatusView) -> StatusView:
        """Return the status with the progress of each build that a stack waits for."""
        if not self._logs and not self.waits:
            return status
        problems = tuple(replace(problem, why=self.describe(problem.build) or problem.why) for problem in status.problems or ())
        return replace(status, problems=problems, sources=tuple(map(self.add_to_source, status.sources)))

    def add_to_source[S: (SourceView, SourceWaitsView)](self, source: S) -> S:
        return replace(source, waits=tuple(replace(wait, progress=self.describe(wait.build)) for wait in source.waits))
