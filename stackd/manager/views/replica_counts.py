"""How much of a service there is, of what there should be."""

from __future__ import annotations

from typing import assert_never

from stackd.engine.slots.runs import runs_of, wanted_completions
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode


def wanted_tasks(view: View, service: Service) -> int:
    """How many tasks the service should run: its replicas, or for a global service the nodes it has a task on; of a job how
    many runs have to complete."""
    if service.removing:
        return 0
    match service.settings.mode:
        case ServiceMode.REPLICATED:
            return service.settings.replicas
        case ServiceMode.GLOBAL:
            return len({task.node_id for task in view.tasks_of_service(service.id) if is_live(task)})
        case ServiceMode.REPLICATED_JOB | ServiceMode.GLOBAL_JOB:
            return wanted_completions(view, service)
        case other:
            assert_never(other)


def tasks_that_run(view: View, service: Service) -> str:
    """The same in words, with how many there are: "2 of 3 tasks run"."""
    wanted = wanted_tasks(view, service)
    if service.iteration:
        done = len(runs_of(view, service).completed)
        return f"{done} of {wanted} run{'s have' if wanted != 1 else ' has'} completed"
    if not wanted:
        return "no tasks are asked for"
    running = min(view.ledger.running.count(service.id), wanted)
    if wanted == 1:
        return "its task runs" if running else "its task doesn't run"
    return f"{running} of {wanted} tasks run{'s' if running == 1 else ''}"
