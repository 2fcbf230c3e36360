"""Takes the content of a secret from an encrypted file."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.errors import StackdError
from stackd.security.sops.file import EncryptedFile
from stackd.spec.files import MAX_SECRET_BYTES
from stackd.spec.nodes import nearest


def secret_value(file: EncryptedFile, key: bytes, value: str, *, single_lines: bool = False) -> bytes:
    """Decrypt a file with its data `key`, and return its scalar `value`, or all of it if that is "". Raises StackdError."""
    opened = file.open(key, single_lines=single_lines)
    data = opened.values.get(value) if value else opened.content
    if data is None:
        raise _no_value(value, opened.values)
    if not data:
        raise StackdError("spec.file.empty", "the decrypted secret is empty", hint="a secret must contain at least one byte")
    if len(data) > MAX_SECRET_BYTES:
        raise StackdError("spec.file.too_large", f"the decrypted secret has {len(data)} bytes; the limit is {MAX_SECRET_BYTES}")
    return data


def check_encrypted(data: bytes, path: str, value: str) -> None:
    """Raise StackdError for what shows without a key: the file is damaged, or lacks the scalar `value`."""
    names = EncryptedFile(data, path).value_names()
    if value and value not in names:
        raise _no_value(value, sorted(names))


def _no_value(value: str, names: Iterable[str]) -> StackdError:
    close = nearest(value, names)
    hint = f'did you mean "{close}"?' if close else "separate nested keys with dots, as in db.password"
    return StackdError("secret.file.value", f'the encrypted file has no scalar value "{value}"', hint=hint)
