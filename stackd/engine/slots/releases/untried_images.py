"""Tells the images that a release introduces from those that a service has already run."""

from __future__ import annotations

from stackd.engine.state.model import Service, Task
from stackd.engine.state.view import View
from stackd.spec.stack.image_pin import pin_of


def has_untried_image(view: View, service: Service, task: Task) -> bool:
    """Return True if a task belongs to an unfinished release, and the last version that worked had another image."""
    outcome, row, previous = view.outcomes.get(service.id), view.specs.get(task.spec), service.previous
    if row is None or task.spec != service.spec or service.next is not None or service.one_off is not None:
        return False
    if service.has_worked or outcome is None or outcome.has_converged:
        return False
    old = view.specs.get(previous.spec) if previous is not None and not previous.is_unproven else None
    if old is None or old.spec.container.image != row.spec.container.image:
        return True
    if pin_of(row.spec).local_ids and not pin_of(old.spec):
        return False  # the image may only have been recorded
    return pin_of(old.spec).difference(pin_of(row.spec)) is not None
