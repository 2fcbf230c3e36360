"""Encrypts and decrypts single SOPS values: `ENC[AES256_GCM,data:...,iv:...,tag:...,type:str]`.

A value is bound to its key path as associated data, and its type is part of the encrypted text. The file's MAC hashes each
value in a canonical form that does not depend on the file format.
"""

from __future__ import annotations

import base64
import binascii
import math
import os
import re
from decimal import Decimal

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

ENCRYPTED_PREFIX = "ENC[AES256_GCM,data:"

INT64 = range(-(2**63), 2**63)
"""The integers that SOPS can store."""

DATA_KEY_BYTES = 32
_NONCE_BYTES = 32
_TAG_BYTES = 16

_ENCRYPTED_VALUE = re.compile(r"ENC\[AES256_GCM,data:([^,]*),iv:([^,]+),tag:([^,]+),type:([a-z0-9]+)\]")


class Timestamp(str):
    """A YAML timestamp, kept as a string."""

    __slots__ = ()


Value = str | int | float | bool
"""A value that SOPS can encrypt. Bytes that are not UTF-8 are represented in a `str` with surrogate escapes."""


class ValueDecryptionError(Exception):
    """A SOPS value cannot be decrypted: it was modified, moved, or encrypted with another key."""


def is_encrypted_value(text: str) -> bool:
    return _ENCRYPTED_VALUE.fullmatch(text) is not None


def is_encrypted_comment(text: str) -> bool:
    return text.endswith(",type:comment]") and is_encrypted_value(text)


def associated_data(path: tuple[str, ...]) -> str:
    """Return the AES-GCM associated data for the SOPS value under the nested keys in `path`, so that its ciphertext cannot be
    moved to another key.
    """
    return ":".join(path) + ":"


class ValueCipher:
    """Encrypts and decrypts values with a SOPS file's data key."""

    def __init__(self, key: bytes) -> None:
        self._cipher = AESGCM(key)

    def encrypt(self, value: Value, associated: str, kind: str = "") -> str:
        """Encrypt a value into `ENC[...]` form. An empty string stays empty, as in SOPS."""
        if value == "" and isinstance(value, str):
            return ""
        nonce = os.urandom(_NONCE_BYTES)
        sealed = self._cipher.encrypt(nonce, canonical_bytes(value), associated.encode(errors="surrogateescape"))
        parts = (sealed[:-_TAG_BYTES], nonce, sealed[-_TAG_BYTES:])
        data, iv, tag = (base64.b64encode(part).decode() for part in parts)
        return f"{ENCRYPTED_PREFIX}{data},iv:{iv},tag:{tag},type:{kind or type_of(value)}]"

    def decrypt(self, text: str, associated: str) -> Value:
        """Decrypt an `ENC[...]` value. Raises ValueDecryptionError."""
        match = _ENCRYPTED_VALUE.fullmatch(text)
        if match is None:
            raise ValueDecryptionError
        try:
            data, nonce, tag = (base64.b64decode(part, validate=True) for part in match.groups()[:3])
            plaintext = self._cipher.decrypt(nonce, data + tag, associated.encode(errors="surrogateescape"))
            return _parse_value(plaintext, match[4])
        except (binascii.Error, InvalidTag, ValueError) as exc:
            raise ValueDecryptionError from exc


def type_of(value: Value) -> str:
    """Return the SOPS type name of a value."""
    match value:
        case bool():
            return "bool"
        case int():
            return "int"
        case float():
            return "float"
        case Timestamp():
            return "time"
        case _:
            return "str"


def canonical_bytes(value: Value) -> bytes:
    """Return the bytes that SOPS encrypts and feeds to the file's MAC for a value. They are the same in every file format."""
    match value:
        case bool():
            return b"True" if value else b"False"
        case int():
            return str(value).encode()
        case float():
            return format_float(value).encode()
        case _:
            return value.encode(errors="surrogateescape")


def secret_bytes(value: Value) -> bytes:
    """Return a decrypted SOPS value as the bytes that an application receives as its secret. Booleans become `true` or
    `false`.
    """
    return str(value).lower().encode() if isinstance(value, bool) else canonical_bytes(value)


def format_float(number: float) -> str:
    """Format a float with the fewest digits that round-trip, and without an exponent."""
    if not math.isfinite(number):
        return "NaN" if math.isnan(number) else "+Inf" if number > 0 else "-Inf"
    if number == 0:
        return "-0" if math.copysign(1, number) < 0 else "0"
    return format(Decimal(repr(number)).normalize(), "f")


def _parse_value(data: bytes, kind: str) -> Value:
    text = data.decode(errors="surrogateescape")
    match kind:
        case "int" | "int64":
            return int(text)
        case "float":
            return float(text)
        case "bool" if text.lower() in ("true", "false"):
            return text.lower() == "true"
        case "time":
            return Timestamp(text)
        case "str" | "bytes" | "comment":
            return text
        case _:
            raise ValueDecryptionError
