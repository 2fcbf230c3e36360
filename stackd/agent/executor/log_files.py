"""The location and format of a task's log files, so that they can be read and archived directly, without asking the container
runtime.
"""

from __future__ import annotations

import enum
import os
import re
from dataclasses import dataclass
from pathlib import Path


class LogFormat(enum.StrEnum):
    """The format of a log file. The values are file names in the log archive."""

    LINES = "log"
    """Written by `monitor.log_file`."""
    JSON = "json"
    """Written by Docker's `json-file` driver."""
    JSON_TERMINAL = "json-tty"
    """The same for a container with a terminal, whose lines end with CRLF."""


@dataclass(frozen=True, slots=True)
class LogFiles:
    """A log whose newest file is `path`, and whose older files are `path.1`, `path.2` and so on."""

    path: Path
    format: LogFormat

    def newest_first(self) -> list[Path]:
        """Return the files of this rotated log that exist now, newest first."""
        pattern = re.compile(rf"{re.escape(self.path.name)}(?:\.(\d+))?")
        try:
            names = os.listdir(self.path.parent)
        except FileNotFoundError:
            return []
        numbered = sorted((int(found[1] or 0), name) for name in names if (found := pattern.fullmatch(name)))
        return [self.path.with_name(name) for _, name in numbered]
