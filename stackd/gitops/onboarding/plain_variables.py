"""Proposes which variables stay plain when a stack's `.env` is encrypted: those of ports, tags, paths and the like."""

from __future__ import annotations

import re
from collections.abc import Iterable

from stackd.spec.env.misplaced_variables import KeyPath, structural_values
from stackd.spec.env.passwords import is_password_name
from stackd.spec.nodes import Node

_REFERENCE = re.compile(r"\$\$|\$\{?([A-Za-z_]\w*)")
_KEYS = frozenset(
    {"image", "ports", "expose", "replicas", "scale", "hostname", "domainname", "extra_hosts", "aliases"}
    | {"build", "env_file", "profiles", "resources", "restart", "user", "volumes", "working_dir"}
)
_ROUTE_KEYS = (("route",), ("route", "host"), ("route", "port"))
_HOST_RULE = re.compile(r"Host(?:SNI)?\([^)]*\)")
_HOST_OR_PORT_LABEL = re.compile(r"caddy(?:_\d+)?|traefik\..*\.server\.port")


def structural_variables(roots: Iterable[Node]) -> tuple[set[str], set[str]]:
    """Return the variables that the files use where none can be encrypted: the proposed ones, and the others."""
    proposed: set[str] = set()
    used: set[str] = set()
    for root in roots:
        for path, scalar in structural_values(root):
            if path[2:] != ("environment",):
                used |= _names(scalar.written)
                proposed |= _names(_public_part(path, scalar.written))
    proposed = {name for name in proposed if not is_password_name(name)}
    return proposed, used - proposed


def _public_part(path: KeyPath, text: str) -> str:
    """Return the part of a value that is a port, tag, count, host name, path or build argument."""
    if "labels" not in path[2:]:
        return text if _KEYS.intersection(path[2:]) or path[3:] in _ROUTE_KEYS else ""
    label = path[-1]
    if label == "labels":
        label, _, text = text.partition("=")
    return text if _HOST_OR_PORT_LABEL.fullmatch(label) else " ".join(_HOST_RULE.findall(text))


def _names(text: str) -> set[str]:
    return set(filter(None, _REFERENCE.findall(text)))
