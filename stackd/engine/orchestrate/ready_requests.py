"""Decides which request a node sends to a task for `x-stackd.ready`, and whether the task waits for it (design/releases)."""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from stackd.base.time import Duration
from stackd.engine.slots.ordering.start_order import reachable
from stackd.engine.slots.releases.ready_answers import (
    answer_of,
    asked_path,
    check_of,
    comparison_of,
    declared_path,
    must_pass,
    ready_tasks,
)
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Row, Service, Stack, Task
from stackd.engine.state.routes.listening import IMAGE_PORT
from stackd.engine.state.routes.lookups import routers_of
from stackd.engine.state.status import Rollout, TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values.ready_checks import ERROR_WAIT, FIRST_SERVER_ERROR, CheckPhase, Comparison, ReadyRequest
from stackd.engine.state.view import View
from stackd.engine.update.versions import version_of
from stackd.spec.routing.router import Router
from stackd.spec.stack.routes import TLS_OFF


def ready_request(view: View, service: Service, task: Task) -> ReadyRequest | None:
    """Return the request for a task, or None. A task is asked until it has passed, and while a release or a revert is
    checked.
    """
    status = view.status_of(task.id)
    path = asked_path(service) or _failed_path(service, task, status)
    if not path or not is_live(task) or is_terminal(status.state):
        return None
    request = _addressed_request(view, service, version_of(service, task), path)
    if request is None:
        return None
    if (comparison := comparison_of(service)) is not None:
        return _in_comparison(view, service, task, comparison, request)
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


def _failed_path(service: Service, task: Task, status: TaskStatus) -> str:
    """Return the path that keeps a task from serving if another version is to replace it, or "".

    That version may declare none, and its rollback or update stops the task only later.
    """
    answer = status.answer
    if answer is None or not answer.fails or status.state is not TaskState.STARTING:
        return ""
    return answer.path if task.spec != service.submitted.spec else ""


def _in_comparison(
    view: View, service: Service, task: Task, comparison: Comparison, request: ReadyRequest
) -> ReadyRequest | None:
    """Return the request for a task of a service whose two versions are compared after a revert.

    A guessed path may be a slow page, so a running task gets it once a round. Only a 5xx is asked again, since it may pass.
    """
    status = view.status_of(task.id)
    is_declared = bool(declared_path(service))
    request = replace(request, asked_at=comparison.asked_at or comparison.started_at)
    if status.state is TaskState.RUNNING:
        answer = answer_of(view, service, task, request.asked_at)
        is_answered = answer is not None and answer.status < FIRST_SERVER_ERROR
        return None if is_answered and not is_declared else request
    if _must_match_other_version(view, service, task, comparison):
        return replace(request, is_required=True, withholds_traffic=not status.serves_early)
    # A guessed request must delay nothing by itself.
    withholds = is_declared and not status.serves_early and _has_better_peer(view, service, task, is_required=False)
    return replace(request, withholds_traffic=withholds)


def _must_match_other_version(view: View, service: Service, task: Task, comparison: Comparison) -> bool:
    """Return True if a task must pass before it replaces one of the other version: in a trial, or if that one may pass."""
    if task.spec != service.spec:
        return False
    if comparison.new_passes is False:
        return False
    return any(peer.spec != task.spec for peer in ready_tasks(view, service))


def comparison_path(view: View, service: Service) -> str:
    """Return the path at which a service's versions can be compared: the declared one, or else its route's. It may be ""."""
    path = declared_path(service)
    if not path and (router := _best_router(view, service, "/")) is not None:
        path = "/" if router.route.strip_path else router.route.path
    if not path or _addressed_request(view, service, service, path) is None:
        return ""
    return path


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


def _addressed_request(view: View, service: Service, version: Service, path: str) -> ReadyRequest | None:
    """Return the request as a visitor's would reach a task of `version`, or None if nothing names its port."""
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
            case Service() if row.comparison is not None:
                whole.add(row.id)
            case Service():  # a comparison may have ended
                yield from (task for task in view.each_task_of_service(row.id) if view.status_of(task.id).answer is not None)
            case Task() | Rollout():
                starting.add(row.service_id)
            case TaskStatus() if task := view.tasks.get(row.id):
                starting.add(task.service_id)
    for service in filter(None, map(view.services.get, sorted(whole | starting))):
        tasks = view.each_task_of_service(service.id)
        if service.id in whole:
            yield from tasks
        elif asked_path(service):
            yield from (task for task in tasks if view.status_of(task.id).state is TaskState.STARTING)
