"""Finds the hazards that a stack can have because of another: a second database server, and an escaped access rule. Pure.

The finders of `finders.FINDERS` run once for each stack, so they can't afford to read all the others. Here each stack is read
once, and then looked up in an index.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cached_property
from itertools import chain
from typing import NamedTuple

from stackd.engine.state.routes.lookups import has_ingress_node
from stackd.engine.state.view import View
from stackd.manager.views.hazards.databases import Server, second_server_hazard, servers_of
from stackd.manager.views.hazards.definitions import Definition, running_definition
from stackd.manager.views.hazards.routes import host_routes
from stackd.manager.views.hazards.wildcard_rules import HostRoute, escape_hazard, find_escapes, wildcard_of
from stackd.spec.hazards import Hazard

type _Reader[T] = Callable[[View, Definition], Sequence[T]]


class Conflict(NamedTuple):
    """A hazard of `stack`, which it has because of the stack `other`. That may be the same one."""

    hazard: Hazard
    stack: str
    other: str


class Neighbours:
    """The stacks of a cluster as they run, or as a change leaves them. A stack that it removes is `changed` to no services."""

    def __init__(self, view: View, changed: Iterable[Definition] = ()) -> None:
        self._view = view
        self._changed = {definition.stack: definition for definition in changed}

    def hazards_of(self, definition: Definition) -> list[Hazard]:
        """Return the hazards that one version of a stack has beside the other stacks."""
        servers = self._second_servers(_active_servers(self._view, definition))
        escapes = self._escapes(_served_routes(self._view, definition))
        return [conflict.hazard for conflict in chain(servers, escapes)]

    def conflicts(self) -> Iterator[Conflict]:
        """Yield the hazards of all stacks."""
        for servers in filter(None, self._servers_by_stack.values()):
            yield from self._second_servers(servers)
        for routes in filter(None, self._routes_by_stack.values()):
            yield from self._escapes(routes)

    def _second_servers(self, own: Sequence[Server]) -> Iterator[Conflict]:
        for server in own:
            for other in self._servers_by_place.get(server.place, ()):
                if other.stack != server.stack:
                    yield Conflict(second_server_hazard(other, server), server.stack, other.stack)

    def _escapes(self, own: Sequence[HostRoute]) -> Iterator[Conflict]:
        """Yield the escapes of one stack's host names. The stack with the wildcard has none, so a new rule is never stopped."""
        own_by_host = _by_host(own)
        for host, (first, *_) in own_by_host.items():
            if host.startswith("*") or not (wildcards := self._routes_of(wildcard_of(host), first.stack, own_by_host)):
                continue
            for wildcard, route in find_escapes(wildcards, self._routes_of(host, first.stack, own_by_host)):
                if route.stack == first.stack:
                    yield Conflict(escape_hazard(wildcard, route), route.stack, wildcard.stack)

    def _routes_of(self, host: str, stack: str, own_by_host: dict[str, list[HostRoute]]) -> list[HostRoute]:
        others = (route for route in self._routes_by_host.get(host, ()) if route.stack != stack)
        return [*own_by_host.get(host, ()), *others]

    @cached_property
    def _servers_by_stack(self) -> dict[str, Sequence[Server]]:
        return self._read_all(_active_servers)

    @cached_property
    def _servers_by_place(self) -> dict[object, list[Server]]:
        by_place: dict[object, list[Server]] = defaultdict(list)
        for server in chain.from_iterable(self._servers_by_stack.values()):
            by_place[server.place].append(server)
        return by_place

    @cached_property
    def _routes_by_stack(self) -> dict[str, Sequence[HostRoute]]:
        return self._read_all(_served_routes)

    @cached_property
    def _routes_by_host(self) -> dict[str, list[HostRoute]]:
        return _by_host(chain.from_iterable(self._routes_by_stack.values()))

    def _read_all[T](self, read: _Reader[T]) -> dict[str, Sequence[T]]:
        names = ("", *sorted(stack.name for stack in self._view.stacks.values()))  # "" has the services without a stack
        running = self._view.memoized(_read_running, {name: (name, read) for name in names}, read.__name__)
        return running | {name: read(self._view, definition) for name, definition in self._changed.items()}


def _read_running[T](view: View, stack: str, read: _Reader[T]) -> Sequence[T]:
    return read(view, running_definition(view, stack))


def _active_servers(view: View, definition: Definition) -> Sequence[Server]:
    """Leave out the stopped servers, because `stackd stop` is how one stack hands a directory over to another."""
    return [server for server in servers_of(definition) if not server.service.is_stopped]


def _served_routes(view: View, definition: Definition) -> Sequence[HostRoute]:
    return list(host_routes(view, definition)) if has_ingress_node(view) else ()


def _by_host(routes: Iterable[HostRoute]) -> dict[str, list[HostRoute]]:
    by_host: dict[str, list[HostRoute]] = defaultdict(list)
    for route in routes:
        by_host[route.host].append(route)
    return by_host
