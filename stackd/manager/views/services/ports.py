"""Finds the routes, published ports and inner tiers that have no listening socket. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from stackd.api.views import KNOW, ProblemView, rfc3339
from stackd.api.views.problems import Remedies
from stackd.base.time import SECOND, Instant
from stackd.engine.slots.readiness import is_checked
from stackd.engine.slots.slots import is_live, is_running
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.inner_ports import inner_ports, is_inner_tier, numbered_ports
from stackd.engine.state.routes.listening import SILENCE_WAIT, format_ports, format_sockets, misplaced_sockets, reachable_ports
from stackd.engine.state.routes.lookups import has_ingress_node
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.view import View
from stackd.manager.ingress.resolve import RouteResolver
from stackd.manager.views.hints import PORT_RULE_SWITCH
from stackd.manager.views.services.tasks import task_name

UNSERVED_PORT = "port"
"""Kind of the problem of a port on which nothing listens."""

SLOW_START_NS = 30 * SECOND
"""Time for which a running task may listen on nothing without a warning."""

OTHER_SOCKET_NS = 4 * SECOND
"""The same for a task that listens elsewhere. It is below the default monitor period, so that `apply` can show the warning."""


class UnservedPort(NamedTuple):
    """A port that a running task, which has `sockets`, doesn't serve. `is_routed` is False if the port is only published."""

    port: int
    is_routed: bool
    task: Task
    sockets: tuple[ListeningSocket, ...]
    running_at: Instant

    def is_overdue(self, now: Instant) -> bool:
        return now - self.running_at >= (OTHER_SOCKET_NS if self.sockets else SLOW_START_NS)

    def describe(self, now: Instant) -> str:
        return f"nothing listens on 0.0.0.0:{self.port}{'' if self.is_overdue(now) else ' yet'}"


def unserved_ports(view: View, service: Service, routed: Iterable[int] = ()) -> list[UnservedPort]:
    """Return the `routed` and the published TCP ports that an up-to-date task doesn't serve, with the oldest such task."""
    row = view.specs.get(service.spec)
    if row is None or service.removing:
        return []
    wanted = {port.target: False for port in row.spec.ports if port.protocol == "tcp"} | dict.fromkeys(routed, True)
    found: dict[int, UnservedPort] = {}
    for task in view.tasks_of_service(service.id) if wanted else ():
        status = view.status_of(task.id)
        if status.listeners is None or task.spec != service.spec or not (is_live(task) and is_running(view, task)):
            continue
        for port in wanted.keys() - reachable_ports(status.listeners):
            if port not in found or status.running_at < found[port].running_at:
                found[port] = UnservedPort(port, wanted[port], task, status.listeners, status.running_at)
    return [found[port] for port in sorted(found)]


def routed_ports(view: View, service: Service, resolver: RouteResolver) -> set[int]:
    """Return the ports to which a service's routes lead. Labels count only if stackd serves them, and not another proxy."""
    routes = resolver.routes(service) if service.settings.routes or has_ingress_node(view) else ()
    return {route.port for route in routes if route.port and route.problem is None}


def port_problems(view: View, services: Iterable[Service], now: Instant) -> Iterator[ProblemView]:
    """Yield up to two warnings for each service: one for its routes, and one for its published or inner ports."""
    for service, routed in view.memoized(_with_routed_ports, {"": (tuple(services),)})[""]:
        overdue = [one for one in unserved_ports(view, service, routed) if one.is_overdue(now)]
        for is_routed in (True, False):
            if alike := [one for one in overdue if one.is_routed is is_routed]:
                yield _problem(view, service, alike)
        if (silent := silent_task(view, service, now)) is not None:
            yield _silence_problem(view, service, silent)


def silent_task(view: View, service: Service, now: Instant) -> Task | None:
    """Return a task of an inner tier that counts as ready only because the wait for its predecessor's ports has ended.

    Unless the file exposes one of them, the change may be intended, and the task is returned only for a minute.
    """
    if service.settings.ignores_ports or not any(version.names for version in service.served_by_versions):
        return None
    if service.removing or not is_inner_tier(view, service):
        return None
    for task in view.each_task_of_service(service.id):
        status = view.status_of(task.id)
        if status.listeners is None or not (is_live(task) and is_running(view, task)) or is_checked(view, task):
            continue
        ports = numbered_ports(task.must_serve)
        if not ports or inner_ports(service, status):
            continue
        if ports.intersection(service.settings.exposed_ports) or now - status.running_at < SILENCE_WAIT:
            return task
    return None


def _silence_problem(view: View, service: Service, task: Task) -> ProblemView:
    status = view.status_of(task.id)
    ports = sorted(numbered_ports(task.must_serve))
    return ProblemView(
        level=KNOW,
        kind=UNSERVED_PORT,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(status.running_at),
        what=f"{service.name} no longer listens on {format_ports(ports)}",
        next=advice_on_inner_ports(service, status.listeners or (), ports),
        other_steps=(PORT_RULE_SWITCH,),
        task=task_name(view, service.name, task),
        expected=True,  # nothing shows that the port had clients
    )


def _with_routed_ports(view: View, services: Iterable[Service]) -> list[tuple[Service, set[int]]]:
    resolver = RouteResolver(view)
    return [(service, routed_ports(view, service, resolver)) for service in services]


def _problem(view: View, service: Service, unserved: Sequence[UnservedPort]) -> ProblemView:
    first, ports = unserved[0], [one.port for one in unserved]
    user, key = ("the route", "the route's port") if first.is_routed else ("the published port", "the target in `ports`")
    key = name_port_key(service, ports) or key
    has, needed = format_sockets(misplaced_sockets(first.sockets, ports) or first.sockets), format_ports(ports)
    what = f"listens on {has}, but {user} needs {needed}" if has else f"does not listen on {needed}, which {user} needs"
    return ProblemView(
        level=KNOW,
        kind=UNSERVED_PORT,
        subject=service.name,
        stack=service.stack,
        since=rfc3339(first.running_at),
        what=f"{service.name} {what}",
        task=task_name(view, service.name, first.task),
        expected=not first.is_routed,  # many files publish ports for features that are turned off
    ).with_remedies(*advice_on_ports(service, first.sockets, ports, key))


def port_switch(view: View, service: Service) -> str:
    """Return the key that turns the port rule off if that rule has failed a service's update, or else ""."""
    rollout = view.rollouts.get(service.id)
    return PORT_RULE_SWITCH if rollout is not None and rollout.lacked_ports else ""


def advice_on_inner_ports(service: Service, sockets: Sequence[ListeningSocket], ports: Sequence[int]) -> str:
    """Return the hint for an inner tier's task that has `sockets`, but none for the `ports` of its predecessor."""
    if misplaced_sockets(sockets, ports):
        return "make the program listen on 0.0.0.0"
    if sockets and set(ports) & set(service.settings.exposed_ports):
        return "correct `expose` to the port that the program uses"
    return f"run `stackd logs {service.name}` to see whether the program has started"


def name_port_key(service: Service, ports: Sequence[int]) -> str:
    """Name the route's key if it asks for one of `ports`, or return "". It is often in another file than `ports` is."""
    if any(route.port in ports for route in service.settings.routes):
        return "the route's port in `x-stackd.route` (after a launch, in compose.stackd.yaml)"
    return ""


def advice_on_ports(service: Service, sockets: Sequence[ListeningSocket], ports: Sequence[int], key: str) -> Remedies:
    """Return the fixes for a task that has `sockets`, but none for `ports`. `key` names the setting that asks for them."""
    if misplaced_sockets(sockets, ports):
        return ("make the program listen on 0.0.0.0",)
    if not sockets:
        return (f"run `stackd logs {service.name}` to see whether the program has started", f"check {key}")
    correction = f"correct {key}"
    if len(served := reachable_ports(sockets)) == 1:
        correction += f" to {min(served)}"
    return (correction, f"make the program listen on {format_ports(ports)}")
