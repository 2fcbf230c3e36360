"""Divides the stacks of one `apply` into steps, so that a change follows those of the stacks that it needs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence, Set

from stackd.api.control.service import SERVICES, ListRequest
from stackd.api.views import PlanView
from stackd.base.waiting import describe_wait
from stackd.cli.apply.interfaces import Cluster
from stackd.cli.stack_loading import StackFile
from stackd.gitops.settings.order import Edge, Relation, order_changes
from stackd.spec.defaults import ALL_STACKS, ALONE
from stackd.spec.environment_names import defined_names, possible_counterparts


def needs_of(files: Iterable[StackFile]) -> tuple[tuple[str, str], ...]:
    """Return each stack with each that it needs."""
    return tuple((file.spec.name, name) for file in files for name in file.needs)


class ApplyOrder:
    """The order of the changes in `plan`. A stack that isn't among the `files` blocks nothing."""

    def __init__(self, cluster: Cluster, files: Sequence[StackFile], plan: PlanView) -> None:
        self._files = files
        changed = {service.stack for service in plan.services if service.action != "unchanged"}
        changed.update(changed_object.stack for changed_object in plan.objects)
        names = {file.spec.name for file in files}
        edges = [Edge(file.spec.name, name) for file in files for name in file.needs if name in names]
        self._edges = [edge for edge in edges if edge.stack in changed]
        self._pending = changed & names
        self._pending |= _unconverged(cluster, files, {edge.other for edge in self._edges} - changed)
        new = changed - {service.stack for service in plan.services if service.action != "create"}
        self._uses = list(_uses_of_objects(files, new))
        self._groups: defaultdict[str, set[str]] = defaultdict(set)
        for file in files:
            if file.revert_group not in (ALONE, ALL_STACKS):
                self._groups[file.revert_group].add(file.spec.name)

    def describe(self) -> tuple[str, ...]:
        """Say which change waits for which, in the words of a source's plan."""
        return tuple(describe_wait(edge.stack, "stack", edge.awaited) for edge in self._waits(self._pending))

    def steps(self) -> list[list[StackFile]]:
        """Return the files to deploy at once, first to last. Unchanged ones come last, so that their health stops nothing."""
        steps: list[list[StackFile]] = []
        pending = self._pending
        remaining = list(self._files)
        while waiting := {edge.stack for edge in self._waits(pending)}:
            ready = pending - waiting
            steps.append([file for file in remaining if file.spec.name in ready])
            remaining = [file for file in remaining if file.spec.name not in ready]
            pending = waiting
        return [*steps, remaining]

    def changed_among(self, files: Iterable[StackFile]) -> list[str]:
        return [file.spec.name for file in files if file.spec.name in self._pending]

    def _waits(self, pending: Set[str]) -> list[Edge]:
        edges = (edge for edge in self._edges if edge.other in pending)
        uses = [edge for edge in self._uses if edge.other in pending]
        return order_changes(pending, frozenset(), edges, self._groups.values(), uses)


def _uses_of_objects(files: Sequence[StackFile], owners: Set[str]) -> Iterator[Edge]:
    """Yield each stack that uses a network, config or secret which one of the `owners` defines."""
    defined = {name: file.spec.name for file in files if file.spec.name in owners for name in defined_names(file.spec)}
    for file in files:
        used = list(file.spec.externals)
        if file.inputs is not None and (suffix := file.inputs.context.named_environment.suffix):
            used += (own for external in file.spec.externals for own in possible_counterparts(external, suffix))
        yield from (Edge(file.spec.name, defined[name], Relation.USES) for name in used if name in defined)


def _unconverged(cluster: Cluster, files: Sequence[StackFile], stacks: Set[str]) -> set[str]:
    """Return those of the unchanged `stacks` that still have to converge on what an earlier command has deployed."""
    specs = (file.spec for file in files if file.spec.name in stacks)
    names = tuple(f"{spec.name}_{service.name}" for spec in specs for service in spec.services)
    if not names:
        return set()
    services = cluster.call(SERVICES, ListRequest(names=names)).items
    return {service.stack for service in services if service.outcome is not None and not service.outcome.has_converged}
