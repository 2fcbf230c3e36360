"""Detects SOPS-encrypted files that a stack file references. They are not decrypted here: only the leader has the key."""

from __future__ import annotations

import hashlib
import posixpath
import re

from stackd.base.errors import Position, StackdError
from stackd.spec.load_context import COMPOSE_FORMAT
from stackd.spec.yaml.decoding import lines_of

VARIABLE_TEMPLATE = re.compile(r'\{\{ variable "([^"]+)" ')
"""Finds a value that `variables` has made, and the target of its secret."""

_SOPS_MARKER = b"ENC[AES256_GCM,data:"
_NAME = re.compile(r"[^\s\"\\\\{}=]+")
_NO_NAME = re.compile(r"[^A-Za-z0-9_.-]+")
_NAME_LENGTH = 16
"""Maximum number of characters of an encrypted env file's path that go into the name of the secret generated for it."""

_SECTION = re.compile(r"^(?:[ \t]*\"sops\"|sops)[ \t]*:", re.MULTILINE)
_SERVICES = re.compile(r"^(?:[ \t]*\"services\"|services)[ \t]*:", re.MULTILINE)


def is_encrypted(data: bytes) -> bool:
    """Return True if the file contains SOPS-encrypted values, even if it is truncated."""
    return _SOPS_MARKER in data


def reject_encrypted(text: str, file: str) -> None:
    """Refuse to load an encrypted file as a stack.

    Raises StackdError `spec.yaml.no_stack` for a secrets file, which may be stored next to stack files, and
    `spec.yaml.encrypted` for an encrypted stack file.
    """
    if _SOPS_MARKER.decode() not in text:
        return
    if _SERVICES.search(text) is None:
        hint = "use the encrypted file in a stack file, as the `file:` of a secret"
        why = "the file contains encrypted secrets, not a stack"
        raise StackdError("spec.yaml.no_stack", why, position=Position(file), hint=hint)
    if _SECTION.search(text):
        hint = "keep the stack file unencrypted, and encrypt only the files of its secrets"
        raise StackdError("spec.yaml.encrypted", "the stack file is encrypted", position=Position(file), hint=hint)


def variables(text: str, secret: str, *, as_compose: bool = False) -> dict[str, str]:
    """Return the variables of a SOPS-encrypted env file without decrypting it. Each value is a Go template, which the task's
    node fills in from `secret`, the secret that holds the decrypted file (semantics 25). With `as_compose`, the node reads the
    values with Compose's syntax.

    Raises StackdError `spec.env_file.bad`, with a message that is meant to follow the file's name.
    """
    found: dict[str, str] = {}
    syntax = f' "{COMPOSE_FORMAT}"' if as_compose else ""
    for number, line in enumerate(lines_of(text), 1):
        name, equals, _ = line.partition("=")
        name = name.strip().removeprefix("export ").strip() if as_compose else name
        if not line.strip() or line.startswith("#") or name.startswith("sops_"):
            continue
        if not equals or not _NAME.fullmatch(name):
            hint = "encrypt a file that is named *.env and has one NAME=VALUE per line"
            raise StackdError("spec.env_file.bad", f"is encrypted, but line {number} is not of the form NAME=VALUE", hint=hint)
        found[name] = f'{{{{ variable "{secret}" "{name}"{syntax} }}}}'
    return found


def secret_of(path: str) -> str:
    """Derive a name from the path of a SOPS-encrypted env file, for the secret that is generated to deliver the file to nodes.
    The name has no stack prefix.
    """
    path = posixpath.normpath(path)
    name = _NO_NAME.sub("-", path).strip("-.")
    digest = hashlib.sha256(path.encode(errors="surrogateescape")).hexdigest()[:8]
    return f"env-{name}" if name == path and len(name) <= _NAME_LENGTH else f"env-{name[-_NAME_LENGTH:].lstrip('-.')}-{digest}"


def split_key(path: str) -> tuple[str, str]:
    """Split a path such as `db.enc.yaml#password` into the file and the selected key ("" for the whole file)."""
    file, _, value = path.partition("#")
    return file, value
