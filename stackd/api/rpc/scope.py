"""Access rules of RPC methods for users who are limited to some stacks. A method's `scope` says which stacks a request affects.

A method without a `scope` is refused to these users, so a new method is safe until it declares one. The manager that
handles a call checks the request's targets, and filters the response (`manager.auth.scope_check`, `manager.auth.scope_filter`).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from stackd.spec.stack import ExternalKind


@dataclass(frozen=True, slots=True, kw_only=True)
class Targets:
    """The stacks and other objects that an RPC request refers to. A user who is limited to some stacks may make the request
    only if all of them are within those stacks.

    - `services`: services or tasks, by name, ID or ID prefix.
    - `objects`: networks, configs and secrets, likewise.
    - `sources`: git sources, which belong to the caller if all their stacks do.
    - `shared_sources`: sources that need only have one of the caller's stacks. The handler keeps to those stacks.
    - `shared_volumes`: volumes of which the caller need only see one copy. The handler keeps to those copies.
    - `decrypts`: the request has files that are encrypted for the cluster's key.
    - `refused`: set if no limited user may make the request. It completes the sentence "NAME may not ...".
    """

    stacks: tuple[str, ...] = ()
    services: tuple[str, ...] = ()
    volumes: tuple[str, ...] = ()
    objects: tuple[tuple[ExternalKind, str], ...] = ()
    sources: tuple[str, ...] = ()
    decrypts: bool = False
    refused: str = ""
    shared_sources: tuple[str, ...] = ()
    shared_volumes: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Scope:
    """The access rules of one RPC method for users who are limited to some stacks. `targets` returns the objects that a request
    refers to.

    With `filtered`, each response is reduced to the caller's stacks. It must be a view with a `stack` field, a message whose
    `items` are such views, or one of the other types that `manager.auth.scope_filter` knows.
    """

    targets: Callable[[Any], Targets] = lambda _request: Targets()
    filtered: bool = False


PUBLIC = Scope()
"""For a method that reveals and changes nothing of any stack."""

FILTERED = Scope(filtered=True)
"""For a method that lists things of all stacks."""

CHECKED_ON_ADMISSION = Scope()
"""For a method whose only effect is a command that `engine.admit.policy.stack_limits` checks."""

CHECKED_BY_HANDLER = Scope()
"""For a method whose handler applies `Caller.limit`, because only it can tell which stack a request concerns."""

NAMED_STACK = Scope(lambda request: Targets(stacks=(request.name,)))
"""For a method that concerns only the stack in the request's `name`."""

NAMED_SERVICE = Scope(lambda request: Targets(services=(request.name,)))
"""For a method that concerns only the service or task in the request's `name`."""


def present(*names: str) -> tuple[str, ...]:
    """Return the non-empty `names`, which drops the optional fields that a request leaves unset."""
    return tuple(filter(None, names))
