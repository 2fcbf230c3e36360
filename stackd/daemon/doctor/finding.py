"""The result of one check of `stackd doctor`."""

from __future__ import annotations

import enum
from dataclasses import dataclass


class Level(enum.StrEnum):
    OK = "ok"
    WARNING = "warning"
    PROBLEM = "problem"


@dataclass(frozen=True, slots=True, kw_only=True)
class Finding:
    """One line of the `stackd doctor` report. `remedy` is a command or an instruction, or "" if no action is needed. A warning
    with `matters` set is also shown when a node first starts.
    """

    name: str
    level: Level
    message: str
    remedy: str = ""
    matters: bool = False
