"""Suggested fixes for task and node errors, chosen by matching the error text.

Text matching is necessary because nodes with older stackd versions report no error codes. Each pattern covers the wording of
Docker Engine and of stackd's executors, including that of older versions.
"""

from __future__ import annotations

import re
from typing import NamedTuple

from stackd.api.agent.messages import INGRESS_ERROR_PREFIX
from stackd.engine.state.model import Service
from stackd.engine.state.view import View


class Advice(NamedTuple):
    """A fix for errors that match `pattern`. `text` may contain the placeholders {service} and {node}."""

    pattern: re.Pattern[str]
    text: str


def _advice(pattern: str, text: str) -> Advice:
    return Advice(re.compile(pattern, re.IGNORECASE), text)


RAISE_MEMORY_LIMIT = "raise the memory limit (`deploy.resources.limits.memory`), or reduce memory use"

ADVICE = (
    _advice(
        r"disk has no room|no room on the host's disk|no space left|not enough disk space",
        "free disk space on {node}: run `stackd image prune` there to remove unused images",
    ),
    _advice(
        r"already in use on this host|port is already allocated|address already in use",
        "stop the process that uses the port, or publish a different port",
    ),
    _advice(
        r"registry.* has no |no such image|manifest unknown|pull access denied|not found: manifest|has no image",
        "correct the image's name or tag, or push the image with `stackd image push`",
    ),
    _advice(
        r"unhealthy container",
        "fix the application or its health check; run `stackd service logs {service}` to see the log",
    ),
    _advice(
        r"out of memory|memory limit",
        RAISE_MEMORY_LIMIT,
    ),
    _advice(
        r"may (not )?pull |pulling it is not allowed|pull access to \S+ denied|no basic auth credentials|unauthorized: ",
        "run `stackd registry login HOST` to give the cluster a login for the registry",
    ),
    _advice(
        r"certificate that this node doesn't trust|x509: ",
        "run `stackd registry login HOST --ca FILE` to trust the registry's CA",
    ),
    _advice(
        r"""/v2/"?: (dial|net/http|context deadline)|^\S+ can't be reached: """,
        "check the image's name and that {node} can reach the registry, or use `stackd image push`, which needs no registry",
    ),
)
"""Fixes for task errors. The first matching pattern is used."""

_FOR_NODES = (
    _advice(r"no space left|no room where", "free disk space on {node}; it then gets tasks again automatically"),
    _advice(r"no answer from its (Docker )?engine", "start Docker on {node}; run `stackd doctor` there for details"),
    _advice(r"no more processes", "stop processes on {node} or raise its process limit; run `stackd doctor` there for details"),
    _advice(
        re.escape(INGRESS_ERROR_PREFIX),
        "fix the cause, or run `stackd node update --entry off {node}`; other entry nodes are not affected",
    ),
)


def advice_on(error: str) -> Advice | None:
    return next((one for one in ADVICE if one.pattern.search(error)), None)


def advice_on_node(node: str, message: str) -> str:
    """Return the suggested fix for a node's status message, or "" if none is known."""
    return next((one.text.format(node=node) for one in _FOR_NODES if one.pattern.search(message)), "")


def format_advice(advice: Advice, service: Service, node: str) -> str:
    return advice.text.format(service=service.name, node=node or "its node")


def rollback_command(view: View, service: Service) -> str:
    """Return the rollback command to suggest to the user. For a service deployed from git, it rolls back the whole commit
    rather than just that service, so that the cluster still matches one commit.
    """
    stack = view.stacks.get(service.stack)
    if stack is None or not stack.owner.source:
        return f"stackd service rollback {service.name}"
    return "stackd rollback" + (f" --source {stack.owner.source}" if len(view.sources) > 1 else "")
