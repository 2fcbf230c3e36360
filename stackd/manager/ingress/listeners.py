"""The port and protocol on which each task serves a route. Pure.

They describe the program, so a task keeps those of its own version while an update, a canary or a rollback is under way.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from stackd.engine.slots.slots import DesiredSpec
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes import routers_of
from stackd.engine.state.view import View
from stackd.engine.update.versions import earlier_version
from stackd.ingress.desired_state import Listener, RouteBackend, route_key
from stackd.spec.routing.router import Router


def default_port(view: View, service: Service, image_port: int) -> int:
    """Return the port for a route whose labels set none: the lowest in `expose`, else in the image, else in `ports`, or 0."""
    row = view.specs.get(service.spec)
    targets = (port.target for port in row.spec.ports if port.protocol == "tcp") if row is not None else ()
    return min(service.settings.exposed_ports, default=0) or image_port or min(targets, default=0)


class TaskListeners:
    """Finds the tasks that serve one route of a service differently than its `router` and resolved `port` say."""

    def __init__(self, view: View, service: Service, router: Router, port: int) -> None:
        self._view = view
        self._service = service
        self._key = _key(router)
        self._usual = _listener(router, port)
        self._wanted = DesiredSpec(view, service) if service.spec in view.specs else None
        self._has_port = bool(router.route.port)
        self._known: dict[tuple[str, int], Listener] = {}

    def complete(self, backend: RouteBackend) -> RouteBackend:
        """Add the task's own listener to a backend, if it isn't the route's."""
        task = self._view.tasks.get(backend.task)
        return replace(backend, listener=found) if task is not None and (found := self._deviation(task)) else backend

    def _deviation(self, task: Task) -> Listener | None:
        """Return the task's listener, or None if it is the route's."""
        image_port = self._view.status_of(task.id).image_port
        version = earlier_version(self._service, task)
        if version is None or (self._wanted is not None and self._wanted.is_up_to_date(task)):
            port = 0 if self._has_port or not image_port else default_port(self._view, self._service, image_port)
            return replace(self._usual, port=port) if port not in (0, self._usual.port) else None
        if (key := (task.spec, image_port)) not in self._known:
            earlier = replace(self._service, spec=version.spec, settings=version.settings)
            self._known[key] = self._match(
                _listeners(self._view, earlier, image_port), _listeners(self._view, self._service, self._usual.port)
            )
        return self._known[key] if self._known[key] != self._usual else None

    def _match(self, old: Mapping[str, Listener], new: Mapping[str, Listener]) -> Listener:
        """Return the old version's listener for the route. A route that it didn't have follows another route with the same
        listener, or else the only listener that the new version has given up.
        """
        for key in (self._key, *(key for key, listener in new.items() if listener == self._usual)):
            if key in old:
                return old[key]
        dropped = set(old.values()) - set(new.values())
        return dropped.pop() if len(dropped) == 1 and self._usual not in old.values() else self._usual


def _listeners(view: View, version: Service, image_port: int) -> dict[str, Listener]:
    """Return the listener of each route of one version of a service."""
    default = default_port(view, version, image_port)
    routers = (router for router in routers_of(view, version) if router.unusable is None and not router.route.redirect)
    return {_key(router): _listener(router, port) for router in routers if (port := router.route.port or default)}


def _key(router: Router) -> str:
    """Identify a router across versions. Labels often define two for one path, of which the one without TLS only redirects."""
    return f"{router.terminates_tls} {route_key(router.route.host, router.route.path, router.match)}"


def _listener(router: Router, port: int) -> Listener:
    return Listener(port=port, http2=router.route.http2, https=router.https)
