"""Finds the changed services of needed stacks that may be migrations, and that their users would not wait for. No I/O.

A service converges once it runs, and a job only once it has completed. Within a stack, `depends_on` shows which one is meant.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set

from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.definitions import is_same_spec
from stackd.engine.state.view import View
from stackd.manager.deploy.present_versions import PresentVersions
from stackd.manager.deploy.staging import PreparedStacks
from stackd.spec.hazards import Hazard
from stackd.spec.stack import StackSpec, TaskSpec


def migration_hazards(
    view: View, written: Iterable[StackSpec], change: PreparedStacks, needed: Set[str]
) -> dict[str, list[Hazard]]:
    """Return a hazard for each new or changed service that may be a job, by stack. Either answer ends the question for good."""
    unclear = {
        (stack.name, service.name)
        for stack in written
        if stack.name in needed
        for service in stack.services
        if service.may_be_job
    }
    if not unclear:
        return {}
    specs = {row.digest: row for row in change.specs}
    hazards: dict[str, list[Hazard]] = {}
    for stack in change.manifests:
        for service in stack.services:
            row = specs.get(service.spec) or view.specs.get(service.spec)
            if row is None or (stack.name, service.name) not in unclear:
                continue
            if not any(is_same_spec(present, row.spec) for present in _present_specs(view, stack.name, service)):
                hazards.setdefault(stack.name, []).append(_hazard(stack.name, service.name))
    return hazards


def all_migration_hazards(stack: StackSpec) -> list[Hazard]:
    """Return the hazards of a needed stack's first deployment."""
    return [_hazard(stack.name, service.name) for service in stack.services if service.may_be_job]


def _present_specs(view: View, stack: str, service: ServiceManifest) -> Iterator[TaskSpec]:
    versions = PresentVersions(view, stack)
    digests = [version.spec for version in versions.running(service.name)]
    digests += (version.spec for version in versions.released(service.name))
    return (row.spec for row in map(view.specs.get, digests) if row is not None)


def _hazard(stack: str, service: str) -> Hazard:
    return Hazard(
        code="deploy.job.unclear",
        subject=service,
        message=f"{service} isn't restarted, and may be a migration, but the stacks that need {stack} wouldn't wait for it",
        choices=(
            "if it runs to completion, add `deploy: {mode: replicated-job}`",
            "if it keeps running, add `deploy: {mode: replicated}`",
        ),
        key=f"services.{service}",
    )
