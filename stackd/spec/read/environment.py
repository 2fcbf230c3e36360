"""Reads a service's `environment`, and warns about values that look like plaintext secrets."""

from __future__ import annotations

import re

from stackd.spec.env.env_file import literal_value_warning
from stackd.spec.nodes import Scalar, shortened
from stackd.spec.yaml.value import Value

_SECRET_NAME = re.compile(
    r"(?:^|_)(?:password|passwd|passphrase|pw|secret|token|apikey|api_key|private_key|secret_key|access_key)$", re.IGNORECASE
)
_ADDRESS_WITH_PASSWORD = re.compile(r"[a-z][a-z0-9+.-]*://[^\s:/@]*:[^\s/@]{4,}@", re.IGNORECASE)
_MIN_SECRET_LENGTH = 4
"""Minimum length of a suspected secret. Shorter values are usually flags or numbers."""


def read_environment(value: Value) -> dict[str, str | None]:
    """Read `environment`. Warns about secrets, which would be visible to anyone who can read the file or inspect a task."""
    for name, item in _named(value):
        if value.is_list():
            _warn_of_literal(name, item)
        if not _is_literal(item) or (value.is_list() and "=" not in item.text()):
            continue
        if _SECRET_NAME.search(name) and _is_plain_secret(item, name):
            message = f"{item.path}: {name} looks like a secret stored in plain text"
            hint = f"use secrets: with {name}_FILE, or interpolate it from a variable"
            item.warning("spec.environment.secret", message, hint, subject=name)
        elif _ADDRESS_WITH_PASSWORD.search(item.text()):
            message = f"{item.path}: the URL in {name} contains a password in plain text"
            item.warning(
                "spec.environment.secret", message, "interpolate the password from a variable: ${NAME:?}", subject=name
            )
    return value.text_pairs()


def _warn_of_literal(name: str, item: Value) -> None:
    """Warn about likely mistakes in a NAME=VALUE item of a service's `environment` list, such as quotes or spaces that would
    become part of the value.
    """
    text = item.text().partition("=")[2]
    if name != name.strip():
        message = f'{item.path}: the variable name "{shortened(name)}" includes the space before the ='
        item.warning("spec.environment.literal", message, "remove the spaces around the =")
    elif warning := literal_value_warning(text):
        message, hint = warning
        item.warning("spec.environment.literal", f"{item.path}: {message.format(f'the value of {shortened(name)}')}", hint)


def _named(value: Value) -> list[tuple[str, Value]]:
    """Return the name and YAML value of each variable in an `environment` mapping or list."""
    if value.is_mapping():
        return list(value.entries().items())
    items = value.items() if value.is_list() else []
    return [(item.text().partition("=")[0], item) for item in items if item.is_text()]


def _is_literal(item: Value) -> bool:
    """Return True if an environment variable's value is written out in the stack file, rather than coming from a `${VAR}`
    expression.
    """
    return isinstance(item.node, Scalar) and item.is_text() and item.node.written == item.node.value


def _is_plain_secret(item: Value, name: str) -> bool:
    """Return True if the value of the environment variable `name` could be a password: it is long enough, and is not a file
    path or a Go template.
    """
    text = item.text().removeprefix(f"{name}=")
    return len(text) >= _MIN_SECRET_LENGTH and not text.startswith(("/", "{{"))
