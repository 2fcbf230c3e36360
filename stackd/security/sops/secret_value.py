"""Takes the content of a secret from an encrypted file."""

from __future__ import annotations

from stackd.base.errors import StackdError
from stackd.security.sops.file import EncryptedFile
from stackd.spec.files import MAX_SECRET_BYTES
from stackd.spec.nodes import nearest


def secret_value(file: EncryptedFile, key: bytes, value: str) -> bytes:
    """Decrypt a file with its data `key`, and return its scalar `value`, or all of it if that is "". Raises StackdError."""
    opened = file.open(key)
    data = opened.values.get(value) if value else opened.content
    if data is None:
        close = nearest(value, opened.values)
        hint = f'did you mean "{close}"?' if close else "separate nested keys with dots, as in db.password"
        raise StackdError("secret.file.value", f'the encrypted file has no scalar value "{value}"', hint=hint)
    if not data:
        raise StackdError("spec.file.empty", "the decrypted secret is empty", hint="a secret must contain at least one byte")
    if len(data) > MAX_SECRET_BYTES:
        raise StackdError("spec.file.too_large", f"the decrypted secret has {len(data)} bytes; the limit is {MAX_SECRET_BYTES}")
    return data
