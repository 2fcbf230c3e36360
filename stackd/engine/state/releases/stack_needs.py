"""The stacks that need each other, and what a change that waits for another stack depends on (design/sources). No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial

from stackd.engine.state.model import Service, Source
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.releases.holds import hold_of
from stackd.engine.state.sources.progress import progress_of
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.task_data import copies_of_service


def needed_stacks(view: View, name: str) -> list[str]:
    """Return the deployed stacks that a stack needs. Another owner's stack of such a name is unrelated."""
    if (stack := view.stacks.get(name)) is None:
        return []
    rows = filter(None, map(view.stacks.get, stack.needs))
    return [row.name for row in rows if row.owner.source == stack.owner.source]


def dependent_stacks(view: View, name: str) -> list[str]:
    """Return the deployed stacks that need a stack."""
    declaring = (stack.name for stack in view.stacks.values() if name in stack.needs)
    return sorted(stack for stack in declaring if name in needed_stacks(view, stack))


def all_dependent_stacks(view: View, stack: str) -> list[str]:
    """Return the stacks that need a stack, directly or through others."""
    dependents: defaultdict[str, list[str]] = defaultdict(list)
    for row in view.stacks.values():
        for needed in needed_stacks(view, row.name) if row.needs else ():
            dependents[needed].append(row.name)
    return _reachable(stack, dependents.__getitem__)


def all_needed_stacks(view: View, stack: str) -> list[str]:
    """Return the stacks that a stack needs, directly or through others."""
    return _reachable(stack, partial(needed_stacks, view))


def _reachable(stack: str, neighbours: Callable[[str], list[str]]) -> list[str]:
    found = {stack}
    unvisited = [stack]
    while unvisited:
        new = set(neighbours(unvisited.pop())) - found
        found |= new
        unvisited += new
    return sorted(found - {stack})


def needed_services(view: View, stack: str) -> Iterator[Service]:
    """Yield the services, other than jobs, of the stacks that a stack needs."""
    for name in needed_stacks(view, stack):
        yield from (service for service in view.services_of_stack(name) if not (service.iteration or service.removing))


def needed_stacks_with_data(view: View, stack: str) -> tuple[str, ...]:
    """Return the stacks that a stack needs, and whose volumes or host folders may hold some of its data."""
    return tuple(dict.fromkeys(service.stack for service in needed_services(view, stack) if copies_of_service(view, service)))


def is_settled(view: View, stack: str) -> bool:
    """Return True if a stack's last change is complete: its release has converged once, or its removal has ended its tasks."""
    if stack not in view.stacks:
        return not view.services_of_stack(stack)
    release = current_release(view, stack)
    if release is None or release.has_worked:
        return True
    return bool(release.restores) and release.state is not RevisionState.ROLLING  # that definition had converged before


def order_state(view: View, source: Source) -> list[object]:
    """Return the facts whose change may end a wait for another stack, or that let one stack skip its gates."""
    state: list[object] = []
    for change in progress_of(view.source_statuses.get(source.name)).pending:
        if change.is_urgent:
            state.append(change.stack)
        others = (gate.other for gate in change.gates if gate.other)
        state += [(other, is_settled(view, other), hold_of(view, source, other) is not None) for other in others]
    return state
