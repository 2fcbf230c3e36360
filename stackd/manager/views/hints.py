"""What to do about a task that has failed, or a node in trouble, by what the node says. Executors and Docker's engine say the
same in other words, and older nodes say nothing but words."""

from __future__ import annotations

import re
from typing import NamedTuple

from stackd.api.agent.messages import TAKES_NO_NAMES
from stackd.engine.state.model import Service


class Advice(NamedTuple):
    """`pattern` is looked for in the error; `text` has {service} and {node} to fill in."""

    pattern: re.Pattern[str]
    text: str


def _advice(pattern: str, text: str) -> Advice:
    return Advice(re.compile(pattern, re.IGNORECASE), text)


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
    _advice(
        r"may (not )?pull |no basic auth credentials|unauthorized: ",
        "give the cluster a login for the registry: `stackd registry login HOST`",
    ),
    _advice(
        r"certificate that this node doesn't trust|x509: ",
        "name the root certificate of the registry: `stackd registry login HOST --ca FILE`",
    ),
    _advice(
        r"""/v2/"?: (dial|net/http|context deadline)|^\S+ can't be reached: """,
        "check the image's name, and that {node} reaches the registry; `stackd image push` needs no registry",
    ),
)
"""The first that fits counts."""

_FOR_NODES = (
    _advice(r"no space left|no room where", "free some room on {node}; it gets tasks again by itself"),
    _advice(r"no answer from its (Docker )?engine", "start Docker on {node}; `stackd doctor` there shows more"),
    _advice(r"no more processes", "end processes on {node}, or raise its limit; `stackd doctor` there shows it"),
    _advice(
        re.escape(TAKES_NO_NAMES),
        "mend that, or do without it: `stackd node update --entry off {node}`; other entry nodes go on",
    ),
)


def advice_on(error: str) -> Advice | None:
    return next((one for one in ADVICE if one.pattern.search(error)), None)


def advice_on_node(node: str, message: str) -> str:
    """The next step for a node that says this of itself; "" if none is known."""
    return next((one.text.format(node=node) for one in _FOR_NODES if one.pattern.search(message)), "")


def told(advice: Advice, service: Service, node: str) -> str:
    return advice.text.format(service=service.name, node=node or "its node")
