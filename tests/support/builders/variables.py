"""Encrypted env files, and the way of their values from a loaded stack to a container."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.agent.executor.secret_variables import with_secret_variables
from stackd.base.ids import BlobDigest
from stackd.manager.deploy.variable_values import VariableValues
from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from stackd.security.sops.plain_names import rules_with_plain
from stackd.spec.stack import ContainerSpec, StackSpec

IDENTITY = age.new_identity()
RECIPIENT = age.recipient_of(IDENTITY)
NOW = "2026-05-01T12:00:00Z"


def encrypted(text: str, *plain: str, recipient: str = RECIPIENT) -> bytes:
    """Return the file that `stackd secret encrypt .env --to .env.enc` writes."""
    return encrypt(text.encode(), ".env.enc", [recipient], NOW, rules_with_plain(plain))


def encrypted_earlier(text: str) -> bytes:
    """Return the file that stackd 1.2 or `sops` writes."""
    return encrypt(text.encode(), ".env", [RECIPIENT], NOW)


def decrypted(data: bytes, path: str) -> bytes:
    file = EncryptedFile(data, path)
    return file.open(file.data_key([IDENTITY]) or b"", single_lines=True).content


def started(stack: StackSpec) -> ContainerSpec:
    """Return the container of a stack's first service, after the leader and the node have filled in its variables."""
    values = VariableValues(stack.variable_files, decrypted, {})
    values.check_not_empty()
    files = {BlobDigest(secret.name): values.fill(secret.data.decode()).encode() for secret in stack.secrets}
    container = stack.services[0].task.container
    refs = tuple(replace(ref, digest=BlobDigest(ref.source)) for ref in container.secrets)
    return with_secret_variables(replace(container, secrets=refs), files)
