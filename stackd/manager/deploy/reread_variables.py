"""Finds the variables of services with data that have another value only because stackd was upgraded (design/stack-files).

A database keeps the password and the paths with which it first started, so such a value waits for a user's consent. No I/O.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from typing import NamedTuple

from stackd.engine.admit.inputs import Violation
from stackd.engine.state.images.image_pins import describe_data
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View
from stackd.spec.builds.recipe import is_built_name, unbuilt_inputs
from stackd.spec.env.commit_id import without_commit
from stackd.spec.env.placeholders import fill
from stackd.spec.stack import ContainerSpec, StackSpec

VARIABLE_HELD = "deploy.variable.held"


class ChangedVariable(NamedTuple):
    """A variable that reaches `key` of a service's definition. `is_encrypted` means that a plain value is now encrypted."""

    service: str
    key: str
    name: str
    is_encrypted: bool = False


def changed_variables(
    view: View, stack: StackSpec, before: StackManifest, interpolated: Iterable[tuple[str, str]] = ()
) -> Iterator[ChangedVariable]:
    """Yield the variables that a decrypted stack gives its services with data, and that had another value `before`.

    `interpolated` has the names and values that the loader has used, by which those in an image or a command are recognized.
    """
    earlier = {service.name: view.specs.get(service.spec) for service in before.services}
    secrets = {secret.name: secret.data.decode(errors="surrogateescape") for secret in stack.secrets}
    for service in stack.services:
        if (row := earlier.get(service.name)) is None:
            continue
        present = view.service_named(view.full_service_name(stack.name, service.name))
        if not describe_data(view, present, service.settings, service.task):
            continue
        old = without_commit(row.spec).container
        new = service.task.container
        decrypted = {ref.variable: secrets[ref.source] for ref in new.secrets if ref.variable and ref.source in secrets}
        yield from _in_environment(service.name, old, new, decrypted)
        yield from _in_program(service.name, old, new, dict(interpolated))


def _in_environment(
    service: str, old: ContainerSpec, new: ContainerSpec, decrypted: Mapping[str, str]
) -> Iterator[ChangedVariable]:
    old_values = _values_of(old)
    new_values = _values_of(new)
    was_encrypted = [ref.variable for ref in old.secrets if ref.variable]
    for name in sorted(old_values.keys() | new_values.keys()):
        before = old_values.get(name, "")
        written = new_values.get(name, "")
        value = fill(written, lambda found: decrypted.get(found[0]))
        if before not in (written, value):
            is_encrypted = value != written and not any(placeholder in before for placeholder in was_encrypted)
            yield ChangedVariable(service, f"environment.{name}", name, is_encrypted and name in old_values)


def _values_of(container: ContainerSpec) -> dict[str, str]:
    return {name: value for name, _, value in (entry.partition("=") for entry in container.env)}


def _in_program(
    service: str, old: ContainerSpec, new: ContainerSpec, interpolated: Mapping[str, str]
) -> Iterator[ChangedVariable]:
    texts = {
        "entrypoint": (" ".join(old.entrypoint or ()), " ".join(new.entrypoint or ())),
        "command": (" ".join(old.command or ()), " ".join(new.command or ())),
    }
    if not (is_built_name(new.image) or unbuilt_inputs(new.image)):
        texts["image"] = (old.image, new.image)
    for key, (before, after) in texts.items():
        for name, value in sorted(interpolated.items()):
            if value in after and value not in before:
                yield ChangedVariable(service, key, name)


def held_variables(
    view: View, stack: StackSpec, names: Container[str], interpolated: Iterable[tuple[str, str]], source: str
) -> Iterator[Violation]:
    """Yield a violation for each of the variables `names` that a source's decrypted stack would change."""
    if (before := current_manifest(view, stack.name)) is None:
        return
    for change in changed_variables(view, stack, before, interpolated):
        if change.name in names:
            accept = f"run `stackd sync {source} --reread --stack {stack.name} --accept-variable {change.name}`"
            yield _violation(stack.name, change, "stackd now takes its value from another place", accept)


def held_encrypted_variables(view: View, stack: StackSpec, accepted: Container[str]) -> Iterator[Violation]:
    """Yield a violation for each variable that an applied stack may take from an encrypted file only since the upgrade.

    There are no earlier files to compare with. But only a stack that has yet to get the defaults can have ignored such a file.
    """
    before = current_manifest(view, stack.name)
    if before is None or any(service.settings.on_failure is not None for service in before.services):
        return
    for change in changed_variables(view, stack, before):
        if change.is_encrypted and change.name not in accepted:
            accept = f"add `--accept-variable {change.name}` to `stackd apply`"
            yield _violation(stack.name, change, "its value now comes from an encrypted file", accept)


def _violation(stack: str, change: ChangedVariable, cause: str, accept: str) -> Violation:
    return Violation(
        code=VARIABLE_HELD,
        message=f"{stack}_{change.service} has data, and its variable {change.name} would change: {cause}",
        hint=f"give the stack's files the value that the service runs with, or {accept}",
        stack=stack,
        key=f"services.{change.service}.{change.key}",
    )
