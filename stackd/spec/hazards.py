"""The record of something that would lose data, expose something or give a wrong value (design/stack-files).

The loader finds the hazards that only the files show, and `manager.views.hazards` those of a definition in a cluster.
`manager.deploy.hazard_gate` stops a change that introduces one.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterable

from stackd.base.errors import Problem
from stackd.base.records import Record

MISSPELT_EXTENSION = "spec.extension.misspelt"


class Hazard(Record):
    """Something in a stack that has two readings, of which one does harm, so that a person has to choose.

    - `subject`: what it is about, such as a variable, a folder or a host name.
    - `choices`: the ways to settle it, each one line of a file or one option.
    - `key`: its place in the stack file, such as `services.web.ports`, or "" for the whole stack.
    - `items`: the items of the list at `key` that have it, or the full name of the network, volume, config or secret there.

    Its texts are stored and shown to every user, so they never contain a variable's value. `items` may, and
    isn't stored.
    """

    code: str
    subject: str
    message: str
    choices: tuple[str, ...]
    key: str = ""
    items: tuple[str, ...] = ()

    @property
    def identity(self) -> tuple[str, str, str]:
        """Return what makes it the same hazard in two versions of a stack."""
        return self.code, self.subject, self.key

    @property
    def hint(self) -> str:
        return "; or ".join(self.choices)


def accepting_line(key: str, names: Iterable[str]) -> str:
    """Return the choice that lists `names` under a key of the stack's `x-stackd`."""
    items = (name if re.fullmatch(r"[A-Za-z_][\w.-]*", name) else json.dumps(name) for name in dict.fromkeys(names))
    return f"write `x-stackd: {{{key}: [{', '.join(items)}]}}` at the top level"


def distinct(hazards: Iterable[Hazard]) -> list[Hazard]:
    """Return the hazards to report. Of those that say the same about several keys, the first is enough."""
    first_uses: dict[tuple[str, str], Hazard] = {}
    for hazard in hazards:
        first_uses.setdefault((hazard.code, hazard.message), hazard)
    return list(first_uses.values())


def without_warnings_of(hazards: Iterable[Hazard], problems: Iterable[Problem]) -> list[Problem]:
    """Leave out the loader's warnings about `hazards`, for a caller that reports the hazards themselves."""
    reported = {(hazard.code, hazard.subject) for hazard in hazards}
    return [problem for problem in problems if problem.severity == "error" or (problem.code, problem.subject) not in reported]
