"""Tells the images that a release introduces from those that a service has already run."""

from __future__ import annotations

from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View


def has_untried_image(view: View, service: Service, task: Task) -> bool:
    """Return True if a task belongs to an unfinished release, and the last version that worked had another image."""
    outcome, row, previous = view.outcomes.get(service.id), view.specs.get(task.spec), service.previous
    if row is None or task.spec != service.spec or service.next is not None or service.one_off is not None:
        return False
    if service.has_worked or outcome is None or outcome.has_converged:
        return False
    old = view.specs.get(previous.spec) if previous is not None and not previous.is_unproven else None
    new = row.spec.container
    return old is None or (old.spec.container.image, old.spec.container.digest) != (new.image, new.digest)
