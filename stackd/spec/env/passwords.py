"""Recognizes likely passwords by the names of their variables, and inside URLs. Pure."""

from __future__ import annotations

import re

URL_PASSWORD = re.compile(r"(?<=://)(?P<user>[^\s:/@]*):(?P<password>[^\s/]+)@")

_NAME = re.compile(
    r"(?:pass(?:word|wd|phrase)|secret|token|apikey|credentials?|[_.-](?:pwd|key|key_base)|(?:^|[_.-])(?:pass|pw|salt))$",
    re.IGNORECASE,
)
_PUBLIC_NAME = re.compile(r"public|publishable|(?:allow_empty|random)_\w*password", re.IGNORECASE)


def is_password_name(name: str) -> bool:
    """Return True for a name such as `DB_PASSWORD` or `API_KEY`, but not `PASSWORD_FILE` or `PUBLIC_KEY`."""
    return bool(_NAME.search(name)) and not _PUBLIC_NAME.search(name)


def passwords_in(name: str, value: str) -> list[str]:
    """Return the parts of a variable's value that are probably passwords."""
    if value and is_password_name(name):
        return [value]
    return [found["password"] for found in URL_PASSWORD.finditer(value)]
