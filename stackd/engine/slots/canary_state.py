"""Read-only queries about canaries."""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.values import RolloutState
from stackd.engine.state.values.canary import Canary, CanaryPhase, CanaryVerdict
from stackd.engine.state.view import View


def unfinished_canary(view: View, service: Service) -> Canary | None:
    """Return the service's canary if it has not finished, and so still keeps the update from replacing tasks. Otherwise return
    None.
    """
    rollout = view.rollouts.get(service.id)
    if rollout is None or rollout.canary is None or rollout.spec_version != service.spec_version:
        return None
    return rollout.canary if rollout.canary.phase is not CanaryPhase.FINISHED else None


def running_canaries(view: View) -> Iterator[tuple[Service, Rollout, Canary]]:
    """Yield each canary whose tasks should run, with its service and rollout."""
    for rollout in view.rollouts.values():
        if rollout.canary is not None and rollout.canary.has_tasks and rollout.state is RolloutState.UPDATING:
            service = view.services.get(rollout.service_id)
            if service is not None and not service.is_shutting_down and not service.frozen:
                yield service, rollout, rollout.canary


def canary_tasks(view: View, service: Service) -> list[Task]:
    """Return the service's canary tasks that have not been told to stop, in slot order."""
    tasks = [task for task in view.transitioning_tasks(service.id) if task.is_canary and is_live(task)]
    return sorted(tasks, key=lambda task: (task.slot, task.node_id))


def stable_version(service: Service) -> Service:
    """Return the service with its previous spec, which its regular replicas keep running until the canary has finished."""
    previous = service.previous
    if previous is None:
        raise LookupError(f"{service.name} has a canary, but no previous spec")
    return msgspec.structs.replace(service, spec=previous.spec, spec_version=previous.spec_version)


def describe_verdict(canary: Canary) -> str:
    """Describe the verdict on a canary, such as "canary not judged: 4 requests", or return "" if there is none."""
    if canary.verdict is CanaryVerdict.FAILED or canary.verdict is None:
        return canary.result
    return f"canary {'passed' if canary.verdict is CanaryVerdict.PASSED else 'not judged'}: {canary.result}"
