"""Admission check that a deployer doesn't get at the secrets of a git source by overriding or adopting its stacks.

A user who chooses a service's code can read the secrets that it mounts. So a manual command may keep a service with a
source's secrets as it is, but may not change it. Adopting a secret needs its present content, which the caller then knows.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from stackd.engine.admit.held_access import granted_specs, unresolved_spec
from stackd.engine.admit.inputs import CreateService, DeployRevision, Input, SetSpec
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.model import Secret, Service
from stackd.engine.state.ownership import source_of
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceSettings, TaskSpec


def source_secret_refusal(view: View, given: Input) -> Refusal | None:
    """Return the refusal of a manual command that could reveal a git source's secret, or None. `view` is the state before the
    command.
    """
    match given:
        case DeployRevision() if given.adopt and not given.source:
            found = _adoption_risks(view, given)
        case SetSpec() | CreateService() if (row := view.specs.get(given.spec)) is not None:
            present = view.service_named(given.name)
            stack = given.stack if isinstance(given, CreateService) else present.stack if present is not None else ""
            is_override = bool(source_of(view, stack))
            found = _service_risks(view, given.name, present, row.spec, given.settings) if is_override else iter(())
        case _:
            return None
    for action, secret in found:
        source = source_of(view, secret.stack)
        message = f'cannot {action}: that could reveal the secret "{secret.name}" of source "{source}"'
        return Refusal("policy.secret", message, "commit the change to the source, or ask an admin to make it")
    return None


def _adoption_risks(view: View, given: DeployRevision) -> Iterator[tuple[str, Secret]]:
    stacks = [stack for stack in given.stacks if not stack.owner.source]
    supplied = {file.name: file.digest for stack in stacks for file in stack.secrets}
    taken = [secret for stack in stacks for secret in view.secrets_of_stack(stack.name)]
    for secret in (*taken, *filter(None, map(view.secrets.get, supplied))):
        if source_of(view, secret.stack) and supplied.get(secret.name) != secret.digest:
            yield f'take over the stack "{secret.stack}" or its secrets without supplying their current content', secret
    for stack in (one for one in stacks if source_of(view, one.name)):
        for service in stack.services:
            if (row := view.specs.get(service.spec)) is not None:
                name = view.full_service_name(stack.name, service.name)
                yield from _service_risks(view, name, view.service_named(name), row.spec, service.settings, supplied)


def _service_risks(
    view: View, name: str, present: Service | None, spec: TaskSpec, settings: ServiceSettings, supplied: Collection[str] = ()
) -> Iterator[tuple[str, Secret]]:
    """Yield the secrets from git sources that a manual change could reveal, because the service would mount them while running
    different code.
    """
    if present is not None:
        has_same_spec = any(unresolved_spec(one.spec) == unresolved_spec(spec) for one in granted_specs(view, present))
        if has_same_spec and _backup_command(settings) in ("", _backup_command(present.submitted.settings)):
            return
    for ref in spec.container.secrets:
        secret = view.secrets.get(ref.source)
        if secret is not None and secret.name not in supplied and source_of(view, secret.stack):
            yield f"{'change' if present is not None else 'create'} the service {name}", secret


def _backup_command(settings: ServiceSettings) -> str:
    return settings.backup.before if settings.backup is not None else ""
