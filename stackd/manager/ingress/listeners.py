"""The port and protocol on which each task serves a route. Pure.

They describe the program, so a task keeps those of its own version while an update, a canary or a rollback is under way.

They aren't in the task spec, because correcting a port would then replace tasks.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from stackd.engine.slots.slots import DesiredSpec
from stackd.engine.state.model import Service, Task
from stackd.engine.state.routes.lookups import routers_of
from stackd.engine.state.view import View
from stackd.engine.update.versions import earlier_version
from stackd.ingress.desired_state import Listener, RouteBackend, route_key
from stackd.spec.routing.router import Router
from stackd.spec.syntax.port_ranges import port_range


def newest_image_port(view: View, service: Service) -> int:
    """Return the port that the image of a service's newest task exposes, or 0 if it is unknown or `expose` overrides it."""
    tasks = () if service.settings.exposed_ports else view.tasks_of_service(service.id)
    statuses = (view.status_of(task.id) for task in tasks)
    _, port = max(((one.running_at, one.image_port) for one in statuses if one.image_port), default=(0, 0))
    return port


def default_port(view: View, service: Service, image_port: int) -> int:
    """Return the port for a route whose labels set none: the lowest in `expose`, else in the image, else in `ports`, or 0."""
    row = view.specs.get(service.spec)
    targets = [port.target for port in row.spec.ports if port.protocol == "tcp"] if row is not None else []
    targets += [ports.first for ports in map(port_range, service.settings.closed_ports) if ports and ports.protocol == "tcp"]
    return min(service.settings.exposed_ports, default=0) or image_port or min(targets, default=0)


class TaskListeners:
    """Finds the tasks that serve a route differently than its router says. Valid until the view changes.

    Two versions of a service are compared once for all their routes.
    """

    def __init__(self, view: View) -> None:
        self._view = view
        self._changes: dict[tuple[str, str, int], _ListenerChange] = {}

    def complete(self, backends: Iterable[RouteBackend], service: Service, router: Router, port: int) -> Iterator[RouteBackend]:
        """Yield a route's backends, each with its task's own listener if that differs from `router` and its resolved `port`."""
        usual = _listener(router, port)
        wanted = DesiredSpec(self._view, service) if service.spec in self._view.specs else None
        for backend in backends:
            task = self._view.tasks.get(backend.task)
            own = usual if task is None else self._of_task(task, service, wanted, router, usual)
            yield backend if own == usual else replace(backend, listener=own)

    def _of_task(self, task: Task, service: Service, wanted: DesiredSpec | None, router: Router, usual: Listener) -> Listener:
        view = self._view
        image_port = view.status_of(task.id).image_port
        version = earlier_version(service, task)
        if version is None or (wanted is not None and wanted.is_up_to_date(task)):
            return (
                usual if router.route.port or not image_port else replace(usual, port=default_port(view, service, image_port))
            )
        if (key := (service.id, task.spec, image_port)) not in self._changes:
            earlier = replace(service, spec=version.spec, settings=version.settings)
            new = _listeners(view, service, newest_image_port(view, service))
            self._changes[key] = _ListenerChange(_listeners(view, earlier, image_port), new)
        return self._changes[key].before(_key(router), usual)


class _ListenerChange:
    """The listeners of two versions of a service, by route."""

    def __init__(self, old: dict[str, Listener], new: dict[str, Listener]) -> None:
        self._old = old
        self._old_listeners = set(old.values())
        self._replaced = {listener: old[key] for key, listener in reversed(new.items()) if key in old}
        self._dropped = list(self._old_listeners - set(new.values()))

    def before(self, key: str, new: Listener) -> Listener:
        """Return the old version's listener for a route. A route that it didn't have follows another route with the same
        listener, or else the only listener that the new version has given up.
        """
        if found := self._old.get(key) or self._replaced.get(new):
            return found
        return self._dropped[0] if len(self._dropped) == 1 and new not in self._old_listeners else new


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
