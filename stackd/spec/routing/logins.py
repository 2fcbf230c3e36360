"""The `name:password` lines of basic authentication, in which the password may be a hash as `htpasswd` writes it."""

from __future__ import annotations

import re

from stackd.base.errors import StackdError

_SUPPORTED_HASH = re.compile(
    r"\$2[aby]\$(0[4-9]|1[0-4])\$[./A-Za-z0-9]{53}|\$(apr1|1)\$[^$\s]{0,8}\$[./A-Za-z0-9]{22}|\{SHA\}[+/A-Za-z0-9]{27}="
)
_ANY_HASH = re.compile(r"\$+(2[abxy]?|apr1|[1567y]|argon2i?d?)\$|\{S?SHA\d*\}")

HASH_HINT = "create the hash with `htpasswd -nB NAME` (bcrypt up to cost 14, apr1 or SHA-1); in a stack file, write $ as $$"


def is_password_hash(text: str) -> bool:
    """Return True if `text` is a password hash that the ingress proxy can verify."""
    return _SUPPORTED_HASH.fullmatch(text) is not None


def parse_logins(text: str) -> list[tuple[str, str]]:
    """Return the (name, password or hash) pairs in `text`, without empty lines and comments. Raises StackdError, whose message
    never quotes a line.
    """
    logins = []
    for number, line in enumerate(re.split(r"\r?\n", text.removeprefix("\ufeff")), 1):
        name, _, password = line.strip().partition(":")
        if not line.strip() or name.startswith("#"):
            continue
        if not name or not password or not name.isprintable():
            raise StackdError("spec.route.bad", f"line {number} is not NAME:PASSWORD", hint="write one user on each line")
        if _ANY_HASH.match(password) and not is_password_hash(password):
            raise StackdError("spec.route.bad", f"line {number} has an unsupported password hash", hint=HASH_HINT)
        logins.append((name, password))
    return logins
