"""Log files, and tasks that have nothing but a log."""

import json
import time
from datetime import UTC, datetime

import msgspec

from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.api.agent.logs import LogLine
from stackd.base.time import SECOND
from tests.support.builders.agent import an_assignment


class WallClock:
    """The real time, which file times follow, plus `ahead`."""

    ahead = 0

    def now(self):
        return time.time_ns() + self.ahead


def json_entry(at, text, stream="stdout"):
    """Return an entry of Docker's `json-file` driver. `at` is in seconds."""
    stamp = datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return json.dumps({"log": text, "stream": stream, "time": stamp}) + "\n"


def write_log(directory, *files, log_format=LogFormat.LINES):
    """Write a rotated log from lists of (seconds, text), oldest file first."""
    directory.mkdir(parents=True, exist_ok=True)
    for number, lines in enumerate(reversed(files)):
        is_json = log_format is not LogFormat.LINES
        rows = (json_entry(at, f"{text}\n") if is_json else f"{at * SECOND} o {text}\n" for at, text in lines)
        (directory / (f"log.{number}" if number else "log")).write_text("".join(rows))
    return LogFiles(directory / "log", log_format)


class LoggedTask:
    """Stands in for a task's runner and controller. Its log is in `files`, or else in `lines`, where an exception is raised."""

    is_removed = False
    is_started = False

    def __init__(self, task_id, files=None, lines=(), service="shop_web", slot=1):
        stack = service.partition("_")[0]
        self.assignment = msgspec.structs.replace(an_assignment(task_id), stack=stack, service=service, slot=slot)
        self.status = self.assignment.status
        self.controller = self
        self.files = files
        self.lines = lines

    async def log_files(self):
        return self.files

    async def logs(self, *, follow, tail, since):
        for line in self.lines if tail < 0 else self.lines[max(0, len(self.lines) - tail) :]:
            if isinstance(line, Exception):
                raise line
            if line[0] * SECOND >= since:
                yield [LogLine(at=line[0] * SECOND, stream="stdout", line=line[1].encode())]
