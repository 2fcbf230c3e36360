"""Admission check that keeps the environments of one cluster, such as staging and production, apart: they share no stack,
volume or writable host directory.

Unlike `isolation`, this guards against accidents, so it applies to admins too. Only what a stack starts to use is checked.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from typing import NamedTuple

from stackd.engine.admit.inputs import DeployRevision, Violation
from stackd.engine.admit.refusal import Refusal, hint_against_adopting
from stackd.engine.state.model import Stack
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.view import View
from stackd.engine.state.volumes.service_data import Data
from stackd.spec.stack import Mount


class ServiceMount(NamedTuple):
    """A volume or bind mount of one service in a stack that is being deployed. `service` is the name without the stack
    prefix.
    """

    stack: str
    service: str
    mount: Mount

    def violation(self, code: str, what: str, hint: str) -> Violation:
        key = f"services.{self.service}.volumes.{self.mount.target}"
        return Violation(code=code, message=f"{self.stack}_{self.service} {what}", hint=hint, stack=self.stack, key=key)


def check_environment(view: View, given: DeployRevision) -> None:
    """Raise Refusal if a deployment would replace a stack of another environment, or share data with one."""
    if (environment := given.environment) is None:
        return
    for stack in given.stacks:
        _check_not_taken(view, given, stack, environment.name)
    replaced = {*given.prune, *given.stack_names}
    own = environment.name, environment.suffix
    others = [row for row in view.stacks.values() if (row.environment, row.suffix) != own and row.name not in replaced]
    if not others:
        return
    used = defaultdict(list)
    for row in others:
        for data in _data_in_use(view, row.name):
            used[data.volume].append((row, data))
    violations = []
    for stack in given.stacks:
        known = {(data.name, data.is_written) for data in _data_in_use(view, stack.name)}
        for one in mounts_of(view, stack):
            if one.mount.source in environment.external_volumes:
                continue
            for data in _ways_to(one.mount, f"{stack.name}_{one.service}"):
                if (data.name, data.is_written) in known:
                    continue
                rivals = (row for row, other in used[data.volume] if _is_shared(data, other, stack, any(own), row))
                if (rival := next(rivals, None)) is not None:
                    violations.append(_violation(one, data, rival))
    refuse(violations)


def mounts_of(view: View, stack: StackManifest) -> Iterator[ServiceMount]:
    """Yield the mounts of all services in a stack to deploy."""
    for service in stack.services:
        if (row := view.specs.get(service.spec)) is not None:
            yield from (ServiceMount(stack.name, service.name, mount) for mount in row.spec.container.mounts)


def refuse(violations: Iterable[Violation]) -> None:
    """Raise Refusal with all `violations`, if there are any."""
    if found := tuple(violations):
        more = f" (and {len(found) - 1} more)" if len(found) > 1 else ""
        raise Refusal(found[0].code, found[0].message + more, found[0].hint, found)


def _check_not_taken(view: View, given: DeployRevision, stack: StackManifest, environment: str) -> None:
    """Raise Refusal if a stack with the same name is already deployed in another environment. A git source may move its own
    stacks to another environment.
    """
    present = view.stacks.get(stack.name)
    if present is None or not present.environment or present.environment == environment or given.adopt:
        return
    message = f'stack "{stack.name}" belongs to the environment {present.environment}'
    if present.owner.source and not given.source and not environment:  # with --environment, it would be refused next
        raise Refusal("environment.conflict", message, hint_against_adopting(view, present))
    if not (given.source and given.source == present.owner.source):
        how = f"`stackd sync {given.source} --adopt`" if given.source else "--adopt"
        fix = (
            f"use --suffix -{environment} to run both environments"
            if environment
            else f"use --environment {present.environment}"
        )
        raise Refusal("environment.conflict", message, f"{fix}, or take it over with {how}")


def _data_in_use(view: View, stack: str) -> Iterator[Data]:
    for service in view.services_of_stack(stack):
        rows = filter(None, map(view.specs.get, () if service.removing else {service.spec, service.submitted.spec}))
        yield from (data for row in rows for mount in row.spec.container.mounts for data in _ways_to(mount, service.name))


def _ways_to(mount: Mount, service: str) -> Iterator[Data]:
    """Yield a mount's volume and its directory separately, because different rules apply to them."""
    data = Data.behind(mount, service)
    if data.volume:
        yield data._replace(path="")
    if data.path:
        yield data._replace(volume="")


def _is_shared(data: Data, other: Data, stack: StackManifest, has_environment: bool, rival: Stack) -> bool:
    """Return True if `stack` would share the volume or host directory `data` with a stack of another environment, which mounts
    `other`.

    A stack without an environment or suffix may be a tool for the whole host, such as a backup program, so the check is less
    strict for it.
    """
    if not (has_environment or stack.owner.file == rival.owner.file):
        return False
    if data.volume:
        return True
    if not (has_environment and (rival.environment or rival.suffix)):
        return data.is_same(other) and data.is_written and other.is_written
    if data.is_written and other.is_written:
        return data.overlaps(other)
    return data.is_same(other) and (data.is_written or other.is_written)


def _violation(one: ServiceMount, data: Data, rival: Stack) -> Violation:
    owner = f"stack {rival.name}" + (f" of the environment {rival.environment}" if rival.environment else "")
    if data.volume:
        hint = "remove the volume's `name:` or put ${STACKD_ENVIRONMENT} in it; to share the volume, mark it `external`"
        return one.violation("environment.shared", f'would share the volume "{data.name}" with {owner}', hint)
    hint = "put ${STACKD_ENVIRONMENT} in the path, use a volume, or mount the directory read-only in both stacks"
    return one.violation("environment.shared", f"would share the directory {data.path} with {owner}", hint)
