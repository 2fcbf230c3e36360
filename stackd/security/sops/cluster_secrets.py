"""Decrypts the secrets of a cluster file with its recovery key."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.base.errors import StackdError
from stackd.security.sops.file import EncryptedFile
from stackd.security.sops.secret_value import secret_value
from stackd.spec.cluster_file.keys import CLUSTER_FILE, Entries
from stackd.spec.cluster_file.read import ClusterFile, Encrypted
from stackd.spec.env.encrypted import is_encrypted


def open_cluster_file(file: ClusterFile, identities: Sequence[str]) -> Entries:
    """Return the entries with their secrets in plaintext. Raises SpecErrors."""

    def decrypt(secret: Encrypted) -> bytes:
        encrypted = EncryptedFile(secret.data, secret.path)
        if (key := encrypted.data_key(identities)) is None:
            message = f"it is encrypted for {', '.join(encrypted.metadata.recipients[:3])}, and not for the recovery key"
            hint = (
                "pass its key to --age-key or `stackd secret keygen --recovery`, or run `stackd secret encrypt --recovery FILE`"
            )
            raise StackdError("secret.file.no_key", message, hint=hint)
        return secret_value(encrypted, key, secret.key)

    return file.opened(decrypt)


def recipients_by_file(file: ClusterFile) -> dict[str, Sequence[str]]:
    """Return the public keys that each of a cluster file's secrets is encrypted for."""
    found = ((path, data) for path, data in file.files.items() if path != CLUSTER_FILE and is_encrypted(data))
    return {path: EncryptedFile(data, path).metadata.recipients for path, data in found}
