"""Decides whether the answers to `x-stackd.ready` hold up a promotion (design/releases).

A first deployment converges whatever it answers, and even before it has loaded. Nodes ask each task until it passes.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.time import Instant, after
from stackd.engine.orchestrate.ready_requests import ready_request
from stackd.engine.slots.releases.ready_answers import answer_of, declared_path, ready_tasks
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.values.ready_checks import ERROR_WAIT
from stackd.engine.state.view import View


def server_error(view: View, services: Iterable[Service]) -> str:
    """Describe a service with a task that has answered 5xx and hasn't passed since, or return ""."""
    found = []
    for service in filter(declared_path, services):
        for task in ready_tasks(view, service):
            answer = answer_of(view, service, task)
            if answer is not None and answer.fails and answer.errors_since:
                found.append(f"{service.name} {answer.describe()}")
    return min(found, default="")


def first_answer_due(view: View, service: Service) -> Instant:
    """Return the time until which a service's tasks may be loading before their first answer, or 0."""
    if not declared_path(service):
        return Instant(0)
    loading = (task for task in ready_tasks(view, service) if _may_yet_answer(view, service, task))
    return max((after(view.status_of(task.id).started_at, ERROR_WAIT) for task in loading), default=Instant(0))


def _may_yet_answer(view: View, service: Service, task: Task) -> bool:
    answer = answer_of(view, service, task)
    if answer is not None and (answer.status or answer.is_unasked):
        return False
    request = ready_request(view, service, task)
    if request is None:
        return False
    status = view.status_of(task.id)
    ports = {listener.port for listener in status.listeners or ()}
    return not ports or (request.port or status.image_port) in ports


def unready_reason(view: View, services: Iterable[Service]) -> str:
    """Return why the promotion clock of these services may not start, or ""."""
    asked = list(filter(declared_path, services))
    if error := server_error(view, asked):
        return error
    loading = (service for service in asked if first_answer_due(view, service) > view.now)
    return min((f"{service.name} has yet to answer GET {declared_path(service)}" for service in loading), default="")


def watch_first_answers(draft: Draft, services: Iterable[Service]) -> None:
    """Set a timer for the end of each wait for a first answer."""
    for service in services:
        draft.wake(first_answer_due(draft, service), service.id)
