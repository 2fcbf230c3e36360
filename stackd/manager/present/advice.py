"""What to do about a task that has failed, by what its node says of it. Executors and Docker's engine say the same in other
words, and older nodes say nothing but words."""

from __future__ import annotations

import re
from typing import NamedTuple

from stackd.engine.state.model import Service


class Advice(NamedTuple):
    """`pattern` is looked for in the error; `text` has {service} and {node} to fill in. `lasting`: no try after it will do
    better before somebody has done something."""

    pattern: re.Pattern[str]
    text: str
    lasting: bool = True


def _advice(pattern: str, text: str, *, lasting: bool = True) -> Advice:
    return Advice(re.compile(pattern, re.IGNORECASE), text, lasting)


ADVICE = (
    _advice(
        r"disk has no room|no room on the host's disk|no space left",
        "free some room on {node}: `stackd image prune` there removes images that no task uses",
    ),
    _advice(
        r"already in use on this host|port is already allocated|address already in use",
        "stop what has the port, or publish another one",
    ),
    _advice(
        r"registry.* has no |no such image|manifest unknown|pull access denied|not found: manifest|has no image",
        "correct the image's name or tag, or push it: `stackd image push`",
    ),
    _advice(
        r"unhealthy container",
        "mend what the health check finds, or the check; `stackd service logs {service}` shows the log",
    ),
    _advice(
        r"out of memory|memory limit",
        "let it have more memory (`deploy.resources.limits.memory`), or use less",
    ),
)
"""The first that fits counts."""


def advice_on(error: str) -> Advice | None:
    return next((one for one in ADVICE if one.pattern.search(error)), None)


def told(advice: Advice, service: Service, node: str) -> str:
    return advice.text.format(service=service.name, node=node or "its node")
