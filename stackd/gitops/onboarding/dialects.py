"""Tells from their keys whether the stacks of a repository were written for Swarm or for Compose. Does no I/O.

The dialect decides whether a service without a restart policy is restarted, so a doubt is settled in favor of Swarm.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from stackd.spec import nodes
from stackd.spec.load_context import COMPOSE_DIALECT, DIALECTS, SWARM_DIALECT

_NEEDS_SWARM = (
    *(f"services.*.deploy.{key}" for key in ("placement", "update_config", "rollback_config", "endpoint_mode", "labels")),
    "services.*.deploy.mode=global.*",
    "networks.*.driver=overlay",
    "secrets.*.external",
    "configs.*.external",
    "configs.*.template_driver",
)
_REFUSED_BY_SWARM = (
    "include",
    "version=2.*",
    "services.*.depends_on.*.condition",
    *(f"services.*.{key}" for key in ("extends", "profiles", "mem_limit", "cpus", "volumes_from", "pull_policy")),
)
_IGNORED_BY_SWARM = tuple(f"services.*.{key}" for key in ("restart", "container_name", "network_mode", "devices"))
_USUAL_IN_SWARM = ("services.*.deploy.replicas", "services.*.deploy.restart_policy")


@dataclass(frozen=True, slots=True)
class DialectChoice:
    """A stack's dialect, with a reason that can follow the word "because"."""

    dialect: str
    reason: str
    is_guess: bool = False


def choose_dialects(stacks: Mapping[str, Sequence[nodes.Node]]) -> dict[str, DialectChoice]:
    """Return the dialect of each stack. `stacks` has the YAML of all of a stack's files, by the path of its first one."""
    shown = {path: _shown_by_files(path, roots) for path, roots in stacks.items()}
    present = {choice.dialect for choice in shown.values() if choice is not None}
    return {path: choice or _guess(path, stacks[path], present) for path, choice in shown.items()}


def _shown_by_files(path: str, roots: Sequence[nodes.Node]) -> DialectChoice | None:
    for dialect in DIALECTS:
        if _first(roots, f"x-stackd.dialect={dialect}"):
            return DialectChoice(dialect, "x-stackd.dialect says so")
    if key := _first(roots, *_NEEDS_SWARM):
        return DialectChoice(SWARM_DIALECT, f"only Swarm uses {key}")
    if "stack" in re.split(r"[._-]", name := posixpath.basename(path)):
        return DialectChoice(SWARM_DIALECT, f"the file is named {name}")
    if key := _first(roots, *_REFUSED_BY_SWARM):
        return DialectChoice(COMPOSE_DIALECT, f"Swarm refuses {key}")
    if built := _services_with(roots, ".build") - _services_with(roots, ".image"):
        return DialectChoice(COMPOSE_DIALECT, f"Swarm can't build the image of {min(built)}")
    if (restarted := _services_with(roots, ".restart")) and restarted == _services_with(roots, ""):
        return DialectChoice(COMPOSE_DIALECT, "every service has `restart`, which Swarm ignores")
    return None


def _guess(path: str, roots: Sequence[nodes.Node], present: set[str]) -> DialectChoice:
    """Choose for a stack that either tool would run. `present` has the dialects that the repository's other stacks show."""
    if SWARM_DIALECT in present:
        dialect, reason = SWARM_DIALECT, "other stacks here are for Swarm"
    elif key := _first(roots, *_USUAL_IN_SWARM):
        dialect, reason = SWARM_DIALECT, f"it has {key}"
    elif key := _first(roots, *_IGNORED_BY_SWARM):
        dialect, reason = COMPOSE_DIALECT, f"Swarm ignores {key}"
    elif present:
        dialect, reason = COMPOSE_DIALECT, "other stacks here are for Compose"
    elif (name := posixpath.basename(path)).startswith("compose."):
        dialect, reason = COMPOSE_DIALECT, f"the file is named {name}"
    else:
        dialect, reason = SWARM_DIALECT, "Compose would not restart its services"
    return DialectChoice(dialect, reason, is_guess=True)


def _services_with(roots: Sequence[nodes.Node], key: str) -> set[str]:
    return {path.removesuffix(key) for root in roots for path in _keys(root, f"services.*{key}")}


def _first(roots: Sequence[nodes.Node], *patterns: str) -> str:
    return next((key for pattern in patterns for root in roots for key in _keys(root, pattern)), "")


def _keys(root: nodes.Node, pattern: str) -> Iterator[str]:
    """Yield the key paths that match `pattern`: keys or `*` between dots, and optionally `=` and a regex for the value."""
    path, _, value = pattern.partition("=")
    found = {"": root}
    for part in path.split("."):
        found = {
            f"{parent}.{key}": entry.value
            for parent, node in found.items()
            if isinstance(node, nodes.Mapping)
            for key, entry in node.entries.items()
            if part in ("*", key)
        }
    for key, node in found.items():
        if not value:
            yield key[1:]
        elif isinstance(node, nodes.Scalar) and re.fullmatch(value, str(node.value)):
            yield f"{key[1:]}: {node.value}"
