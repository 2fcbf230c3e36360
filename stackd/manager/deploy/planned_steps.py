"""Lists what a deployment or a command does to each existing service, and asks about the data in its containers. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress

from stackd.base.errors import Refused
from stackd.base.ids import BlobDigest
from stackd.engine.admit.commands.services.content_updates import follows_contents, with_new_contents
from stackd.engine.admit.commands.services.stack_objects import with_contents
from stackd.engine.admit.inputs import Violation
from stackd.engine.admit.policy.docker_socket import with_docker_socket
from stackd.engine.admit.refusal import Refusal
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service, SpecRow, Task
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.view import View
from stackd.engine.state.volumes.outside_data import is_same_container
from stackd.manager.deploy.dropped_files import Step, affects_containers, find_dropped_files
from stackd.manager.deploy.hazard_gate import violations_of
from stackd.manager.deploy.orphaned_volumes import repository_of
from stackd.spec.builds.recipe import is_built_name, unbuilt_inputs
from stackd.spec.hazards import Hazard, distinct
from stackd.spec.stack import ExternalKind, ServiceSettings, TaskSpec

Contents = Mapping[tuple[ExternalKind, str], BlobDigest]
"""The new content of configs and secrets, by kind and name."""


def deployment_steps(
    view: View,
    stacks: Sequence[StackManifest],
    specs: Iterable[SpecRow],
    *,
    removed: Collection[str] = (),
    recreated: Collection[str] = (),
    renewed: Contents | None = None,
) -> list[Step]:
    """Return the steps of deploying `stacks`, whose tags are resolved. The cluster may not have their `specs` yet.

    The stacks `removed` go in the same change, and the services `recreated` get new containers in any case.
    `renewed` has the configs and secrets that a cluster file changes along with them.
    """
    unstored = {row.digest: row for row in specs}
    contents = {**_contents_renewed_by(view, stacks), **(renewed or {})}
    dropped = _dropped_services(view, stacks, removed)
    steps: list[Step] = []
    for stack in stacks:
        own = []
        for wanted in stack.services:
            row = unstored.get(wanted.spec) or view.specs.get(wanted.spec)
            if row is None:
                continue
            service = _service_of(view, stack.name, wanted.name)
            if service is None:
                steps += _renames(view, dropped, stack.name, wanted, row.spec)
                continue
            if unbuilt_inputs(row.spec.container.image):
                continue  # the build may give the same image, as after a README edit, and the check is repeated with its result
            spec = _as_stored(view, service, row.spec, wanted.settings, contents)
            successor = "" if wanted.settings.mode is service.settings.mode else service.name
            own.append(Step(service, spec, wanted.settings, stack.name, wanted.name, successor, service.name in recreated))
        steps += _with_shared_networks(view, own)
    deployed = {*removed, *(stack.name for stack in stacks)}
    for name, content in contents.items():
        owner = next((stack.name for stack in stacks if name in dict(_contents_of(stack))), "")
        others = (step for step in content_steps(view, {name: content}) if step.service.stack not in deployed)
        steps += (step._replace(stack=owner) for step in others)
    return steps


def command_steps(view: View, service: Service, spec: TaskSpec, settings: ServiceSettings) -> list[Step]:
    """Return the steps of a command that gives one service a new version."""
    steps = [Step(service, spec, settings)]
    for other in view.services_of_stack(service.stack) if service.stack else ():
        row = view.specs.get(other.submitted.spec)
        if row is not None and row.spec.network_of and other.id != service.id and not other.removing:
            steps.append(Step(other, row.spec, other.submitted.settings))
    return _with_shared_networks(view, steps)


def retry_step(view: View, service: Service) -> Step:
    """Return the step of going on with a service's update. Its old containers may have got their data since it began."""
    return Step(service, spec_of(view, service.submitted.spec), service.submitted.settings, is_retry=True)


def content_steps(view: View, contents: Contents) -> Iterator[Step]:
    """Yield the steps of the services that follow the new content of configs and secrets."""
    for service in view.services.values():
        row = view.specs.get(service.submitted.spec)
        if row is None or not follows_contents(service):
            continue
        spec = with_new_contents(row.spec, contents)
        if spec is not row.spec:
            yield from command_steps(view, service, spec, service.submitted.settings)


def renewed_contents(before: View, after: View) -> Contents:
    """Return the configs and secrets whose content differs between two states."""
    renewed = {}
    for config in after.configs.values():
        if (old_config := before.configs.get(config.name)) is not None and old_config.digest != config.digest:
            renewed[ExternalKind.CONFIG, config.name] = config.digest
    for secret in after.secrets.values():
        if (old_secret := before.secrets.get(secret.name)) is not None and old_secret.digest != secret.digest:
            renewed[ExternalKind.SECRET, secret.name] = secret.digest
    return renewed


def affected_tasks(view: View, steps: Iterable[Step]) -> Iterator[Task]:
    """Yield the tasks that the steps may replace, or to which they add a second replica."""
    for step in steps:
        if affects_containers(view, step):
            yield from view.each_task_of_service(step.service.id)


def data_violations(view: View, steps: Iterable[Step]) -> list[Violation]:
    """Return the questions that a deployment's steps raise."""
    return [violation for step in steps for violation in violations_of(step.stack, find_dropped_files(view, step))]


def data_question(view: View, steps: Iterable[Step], others: Iterable[Hazard] = ()) -> Refused | None:
    """Return the questions that a command's steps raise, with `others` that the caller has found, as one error."""
    dropped = (hazard for step in steps for hazard in find_dropped_files(view, step))
    hazards = distinct((*dropped, *others))
    if not hazards:
        return None
    message = "; ".join(hazard.message for hazard in hazards)
    return Refused(hazards[0].code, message, hint="; and ".join(hazard.hint for hazard in hazards))


def _service_of(view: View, stack: str, key: str) -> Service | None:
    """Return the service that a key of a stack file defines. One from `stackd service create` has no prefix."""
    service = view.service_named(f"{stack}_{key}")
    if service is None and key == stack:
        service = view.service_named(stack)
    return service if service is not None and service.stack == stack else None


def _as_stored(view: View, service: Service, spec: TaskSpec, settings: ServiceSettings, contents: Contents) -> TaskSpec:
    """Return a spec with the parts that admission fills in."""
    with suppress(Refusal):  # admission then refuses the whole deployment, with the better message
        spec = with_docker_socket(view, with_contents(view, service.name, spec), settings, service)
    return with_new_contents(spec, contents) if contents else spec


def _contents_of(stack: StackManifest) -> Iterator[tuple[tuple[ExternalKind, str], BlobDigest]]:
    yield from (((ExternalKind.CONFIG, file.name), file.digest) for file in stack.configs)
    yield from (((ExternalKind.SECRET, file.name), file.digest) for file in stack.secrets)


def _contents_renewed_by(view: View, stacks: Iterable[StackManifest]) -> Contents:
    renewed = {}
    for stack in stacks:
        for (kind, name), digest in _contents_of(stack):
            present = view.configs.get(name) if kind is ExternalKind.CONFIG else view.secrets.get(name)
            if present is not None and present.digest != digest:
                renewed[kind, name] = digest
    return renewed


def _with_shared_networks(view: View, steps: list[Step]) -> list[Step]:
    """Mark the services of one stack that run in the network of a container which is replaced. Theirs go with it."""
    shared = {f"{step.service.stack}_{step.spec.network_of}" for step in steps if step.spec.network_of}
    replaced = {step.service.name for step in steps if step.service.name in shared and _needs_new_container(view, step)}
    return [
        step._replace(is_recreated=True) if f"{step.service.stack}_{step.spec.network_of}" in replaced else step
        for step in steps
    ]


def _needs_new_container(view: View, step: Step) -> bool:
    present = spec_of(view, step.service.submitted.spec)
    return step.is_recreated or not is_same_container(present, step.spec)


def _dropped_services(view: View, stacks: Sequence[StackManifest], removed: Collection[str]) -> list[Service]:
    staying = (_service_of(view, stack.name, wanted.name) for stack in stacks for wanted in stack.services)
    names = {service.name for service in staying if service is not None}
    services = (service for stack in (*removed, *(stack.name for stack in stacks)) for service in view.services_of_stack(stack))
    return [service for service in services if service.name not in names and service.one_off is None and not service.removing]


def _renames(view: View, dropped: Iterable[Service], stack: str, wanted: ServiceManifest, spec: TaskSpec) -> Iterator[Step]:
    """Yield a step for each dropped service that a new one resembles: it has its program, and its stack or its key."""
    for service in dropped:
        if service.stack != stack and service.name != f"{service.stack}_{wanted.name}":
            continue
        row = view.specs.get(service.spec)
        if row is not None and _is_same_program(row.spec, spec):
            yield Step(service, spec, wanted.settings, stack, wanted.name, successor=f"{stack}_{wanted.name}")


def _is_same_program(old: TaskSpec, new: TaskSpec) -> bool:
    """Compare two specs apart from their versions. The name of a built image tells only its stack."""
    if is_built_name(old.container.image) and is_built_name(new.container.image):
        return (old.container.entrypoint, old.container.command) == (new.container.entrypoint, new.container.command)
    return repository_of(old) == repository_of(new)
