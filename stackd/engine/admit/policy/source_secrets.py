"""Admission check that a deployer doesn't get at the secrets of a git source by overriding, adopting or removing its stacks.

A user who chooses a service's code can read the secrets that it mounts. So a manual command may keep a service with a
source's secrets as it is, but may not change it. Adopting a secret needs its present content, which the caller then knows.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from stackd.engine.admit.inputs import CreateService, DeployRevision, Input, SetSpec
from stackd.engine.admit.policy.held_access import granted_specs, unresolved_spec
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.model import Secret, Service
from stackd.engine.state.sources.ownership import Claims, expand_volume_name, source_of, volume_claims
from stackd.engine.state.view import View
from stackd.spec.stack import MountType, ServiceSettings, TaskSpec


def source_secret_refusal(view: View, given: Input) -> Refusal | None:
    """Return the refusal of a manual command that could reveal a git source's secret, or None. `view` is the state before the
    command.
    """
    match given:
        case DeployRevision() if not given.source:
            found = _deployment_risks(view, given)
        case SetSpec() | CreateService() if (row := view.specs.get(given.spec)) is not None:
            found = _service_risks(view, given.name, view.service_named(given.name), row.spec, given.settings)
        case _:
            return None
    for action, secret in found:
        source = _source_of_secret(view, secret)
        message = f'cannot {action}: that could reveal the secret "{secret.name}" of source "{source}"'
        return Refusal("policy.secret", message, "commit the change to the source, or ask an admin to make it")
    return None


def _deployment_risks(view: View, given: DeployRevision) -> Iterator[tuple[str, Secret]]:
    stacks = [stack for stack in given.stacks if not stack.owner.source]
    supplied = {file.name: file.digest for stack in stacks for file in stack.secrets}
    taken = [secret for stack in stacks for secret in view.secrets_of_stack(stack.name)]
    for secret in (*taken, *filter(None, map(view.secrets.get, supplied))) if given.adopt else ():
        if source_of(view, secret.stack) and supplied.get(secret.name) != secret.digest:
            yield f'take over the stack "{secret.stack}" or its secrets without supplying their current content', secret
    for stack in stacks:
        for service in stack.services:
            if (row := view.specs.get(service.spec)) is not None:
                name = view.full_service_name(stack.name, service.name)
                yield from _service_risks(view, name, view.service_named(name), row.spec, service.settings, supplied)


def _service_risks(
    view: View, name: str, present: Service | None, spec: TaskSpec, settings: ServiceSettings, supplied: Collection[str] = ()
) -> Iterator[tuple[str, Secret]]:
    """Yield the secrets from git sources that a manual change could reveal, because the service would mount them while running
    different code, or because its new pre-backup command could run in a task that mounts them.
    """
    if present is not None and spec.container.secrets:
        has_same_spec = any(unresolved_spec(one.spec) == unresolved_spec(spec) for one in granted_specs(view, present))
        if has_same_spec and _backup_command(settings) in ("", _backup_command(present.submitted.settings)):
            return
    specs = (spec, *_reached_by_backup_command(view, name, present, spec, settings))
    for ref in (ref for one in specs for ref in one.container.secrets):
        secret = view.secrets.get(ref.source)
        if secret is not None and secret.name not in supplied and _source_of_secret(view, secret):
            yield f"{'change' if present is not None else 'create'} the service {name}", secret


def _reached_by_backup_command(
    view: View, name: str, present: Service | None, spec: TaskSpec, settings: ServiceSettings
) -> Iterator[TaskSpec]:
    """Yield the specs of the tasks in which a service's pre-backup command could newly run. A node runs it in any task that
    mounts the volume.
    """
    if not (command := _backup_command(settings)):
        return
    mounts = (mount for mount in spec.container.mounts if mount.type is MountType.VOLUME and mount.source)
    volumes = {expand_volume_name(mount.source, name, present.id if present is not None else "") for mount in mounts}
    if present is not None and command == _backup_command(present.submitted.settings):
        volumes -= {claim.name for claim in volume_claims(view, present.submitted)}
    claims = Claims(view, view.services.values() if volumes else ())
    users = {claim.service for volume in volumes for claim in claims.on_volume(volume)}
    for service in view.services.values() if users else ():
        if service.name in users:
            yield from (one.spec for one in granted_specs(view, service, tasks=True))


def _source_of_secret(view: View, secret: Secret) -> str:
    """Return the git source that a secret belongs to, or "". A secret outlives its removed stack for as long as it is in use,
    and only the history then tells whose it was.
    """
    source = source_of(view, secret.stack)
    if source or not secret.removing:
        return source
    owners = [one.source for one in view.stored_releases(secret.stack)[-1:]]
    owners += (row.source for row in view.revisions.values() if secret.stack in row.stacks)
    return next(filter(view.sources.__contains__, owners), "")


def _backup_command(settings: ServiceSettings) -> str:
    return settings.backup.before if settings.backup is not None else ""
