"""Gives each encrypted variable that a stack uses a secret of its own, so that a new value replaces only its users."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.spec.env.encrypted_variables import EncryptedVariable, EncryptedVariables
from stackd.spec.names import file_object_name
from stackd.spec.stack import SECRETS_FOLDER, ContainerSpec, FileRef, SecretSpec, StackSpec
from stackd.spec.stack.digest import blob_digest

_NAME_LENGTH = 40


def with_variable_secrets(stack: StackSpec, encrypted: EncryptedVariables) -> StackSpec:
    """Add the secrets behind a stack's placeholders, and the files from which the leader fills them."""
    if not encrypted:
        return stack
    secrets = {secret.name: secret for secret in stack.secrets}
    services = []
    for service in stack.services:
        container = service.task.container
        refs = list(container.secrets)
        for variable in _variables_of(container, encrypted):
            key = _secret_key(variable)
            name = file_object_name(stack.name, key)
            secrets[name] = SecretSpec(name=name, data=variable.placeholder.encode())
            refs.append(FileRef(source=name, target=f"{SECRETS_FOLDER}/{key}", variable=variable.placeholder))
        services.append(replace(service, task=replace(service.task, container=replace(container, secrets=tuple(refs)))))
    marked = tuple(mark_variables(secrets[name], encrypted) for name in sorted(secrets))
    return replace(stack, services=tuple(services), secrets=marked, variable_files=encrypted.files())


def _variables_of(container: ContainerSpec, encrypted: EncryptedVariables) -> list[EncryptedVariable]:
    test = container.healthcheck.test if container.healthcheck else ()
    texts = (*container.env, *(container.entrypoint or ()), *(container.command or ()), *test)
    return sorted({variable for text in texts for variable in encrypted.used_in(text)}, key=_secret_key)


def _secret_key(variable: EncryptedVariable) -> str:
    return f"var-{variable.name[:_NAME_LENGTH]}-{blob_digest(variable.placeholder.encode())[:8]}"


def mark_variables(secret: SecretSpec, encrypted: EncryptedVariables) -> SecretSpec:
    """Mark a secret whose content has placeholders, so that the leader fills them in."""
    used = encrypted.used_in(secret.data.decode(errors="replace"))
    if secret.encrypted or not used:
        return secret
    return replace(secret, encrypted=used[0].file, from_variables=True)
