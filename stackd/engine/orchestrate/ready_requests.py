"""Decides which request a node sends to a task for `x-stackd.ready`, and whether the task waits for it (design/releases)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from stackd.base.time import Duration
from stackd.engine.slots.ordering.start_order import reachable
from stackd.engine.slots.releases.ready_answers import answer_of, check_of, declared_path, must_pass, ready_tasks
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Row, Service, Stack, Task
from stackd.engine.state.routes.listening import IMAGE_PORT
from stackd.engine.state.routes.lookups import routers_of
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values.ready_checks import ERROR_WAIT, CheckPhase, ReadyRequest
from stackd.engine.state.view import View
from stackd.engine.update.versions import version_of
from stackd.spec.routing.router import Router
from stackd.spec.stack.routes import TLS_OFF


def ready_request(view: View, service: Service, task: Task) -> ReadyRequest | None:
    """Return the request for a task, or None. A task is asked until it has passed, and while a release is checked."""
    status = view.status_of(task.id)
    if not declared_path(service) or not is_live(task) or is_terminal(status.state):
        return None
    request = _addressed_request(view, service, version_of(service, task))
    if request is None:
        return None
    check = check_of(view, service)
    answer = answer_of(view, service, task)
    is_idle = check is None or (check.phase is CheckPhase.IDLE and check.rejection is None)
    if is_idle and answer is not None and answer.passes:
        return None
    if check is not None:
        request = replace(request, asked_at=check.asked_at)
    if status.state is TaskState.RUNNING:
        return request
    is_required = must_pass(view, service, task)
    withholds = not status.serves_early and _has_better_peer(view, service, task, is_required=is_required)
    return replace(request, is_required=is_required, withholds_traffic=withholds)


def _has_better_peer(view: View, service: Service, task: Task, *, is_required: bool) -> bool:
    """Return True if visitors are better off with the service's other tasks. A restart or rollback waits in vain once."""
    if not view.ledger.running.count(service.id):
        return False
    has_peer = False
    for peer in ready_tasks(view, service):
        if is_required:
            return True
        answer = answer_of(view, service, peer)
        if answer is None or not answer.fails:
            has_peer = True
        elif task.rollout and peer.rollout == task.rollout:
            return False
    return has_peer


def _addressed_request(view: View, service: Service, version: Service) -> ReadyRequest | None:
    """Return the request as a visitor's would reach a task of `version`, or None if nothing names its port."""
    path = declared_path(service)
    port = version.settings.ready_port
    if not version.settings.ready_path:
        port = service.submitted.settings.ready_port
    own = _best_router(view, version, path, port)
    if own is None and not port:
        return None
    request = ReadyRequest(path=path, port=port, host=service.name.removeprefix(f"{service.stack}_"))
    if own is not None:
        routed_port = own.route.port or min(version.settings.exposed_ports, default=IMAGE_PORT)
        if port in (0, routed_port):
            request = replace(request, port=routed_port, uses_tls=own.https, uses_http2=own.route.http2)
    router = own or _router_in_front(view, service, path)
    if router is None:
        return request
    scheme = "http" if router.route.tls == TLS_OFF else "https"
    return replace(request, host=router.route.host.replace("*", "www"), scheme=scheme)


def _best_router(view: View, version: Service, path: str, port: int = 0) -> Router | None:
    """Return the route of a service that a request for `path` would most likely take."""

    def rank(router: Router) -> tuple[bool, int, bool]:
        route = router.route
        matched = len(route.path) if path.startswith(route.path) else 0
        return route.port == port, matched, "*" not in route.host

    usable = (router for router in routers_of(view, version) if router.unusable is None and not router.route.redirect)
    return max(usable, key=rank, default=None)


def _router_in_front(view: View, service: Service, path: str) -> Router | None:
    """Return the route of the nearest service that depends on an inner tier, or else of any in its stack."""
    for front in (*reachable(service, view.dependents_of), *view.services_of_stack(service.stack)):
        if not front.removing and (router := _best_router(view, front, path)) is not None:
            return router
    return None


def answer_delay(view: View, service: Service, task: Task) -> Duration:
    """Return the time for which a request that must fail nothing may be delaying a task's start, or may have done so."""
    if view.status_of(task.id).answer is None or must_pass(view, service, task):
        return Duration(0)
    return ERROR_WAIT


def tasks_with_stale_requests(view: View, changed: Iterable[Row]) -> Iterator[Task]:
    """Yield the tasks whose request may depend on the `changed` records, other than on their own."""
    whole = set[str]()
    starting = set[str]()
    for row in changed:
        match row:
            case Stack():
                whole.update(service.id for service in view.services_of_stack(row.name) if declared_path(service))
            case Service() if any(version and version.settings.ready_path for version in (row, row.next, row.previous)):
                whole.add(row.id)
            case Task() | Rollout():
                starting.add(row.service_id)
            case TaskStatus() if task := view.tasks.get(row.id):
                starting.add(task.service_id)
    for service in filter(None, map(view.services.get, sorted(whole | starting))):
        tasks = view.each_task_of_service(service.id)
        if service.id in whole:
            yield from tasks
        elif declared_path(service):
            yield from (task for task in tasks if view.status_of(task.id).state is TaskState.STARTING)
