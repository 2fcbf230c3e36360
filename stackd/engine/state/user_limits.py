"""The records that restrict a remote user: a limit to some stacks, and the OpenID Connect (OIDC) identity that may log in."""

from __future__ import annotations

import re
from fnmatch import fnmatchcase
from typing import ClassVar

from stackd.base.records import Pairs, Record

_URL_LENGTH = 2000
_SECURE_URL = re.compile(
    r"(https://([A-Za-z0-9.-]+|\[[0-9A-Fa-f:]+\])|http://(localhost|127\.0\.0\.\d{1,3}|\[::1\]))(:\d{1,5})?(/[!-~]*)?", re.ASCII
)


class StackLimit(Record):
    """The restrictions of a user who may access only some stacks. In a pattern, `*` matches any text.

    - `stacks`: patterns of the names of the user's stacks.
    - `hosts`: patterns of the host names that those stacks may start to serve.
    - `allowed`: the host paths that they may use. This list replaces the cluster's.
    - `decrypts`: they may use files that are encrypted for the cluster's key, which all stacks share.
    """

    needs_level: ClassVar[int] = 6

    stacks: tuple[str, ...]
    hosts: tuple[str, ...] = ()
    allowed: tuple[str, ...] = ()
    decrypts: bool = False

    def covers(self, stack: str) -> bool:
        """Return True if the stack is one of the user's. "" stands for no stack, and is never covered."""
        return matches_stack(self.stacks, stack)

    def covers_host(self, host: str) -> bool:
        """Return True if the user's stacks may serve the host name. As in certificates, `*` doesn't match a dot."""
        labels = host.lower().split(".")
        patterns = (pattern.split(".") for pattern in self.hosts)
        return any(len(pattern) == len(labels) and all(map(fnmatchcase, labels, pattern)) for pattern in patterns)

    def __str__(self) -> str:
        return ", ".join(self.stacks)


class OidcBinding(Record):
    """The OIDC tokens that may log in as a user: those that `issuer` has signed, and that have all of the `claims`."""

    needs_level: ClassVar[int] = 6

    issuer: str
    claims: Pairs


def matches_stack(patterns: tuple[str, ...], stack: str) -> bool:
    """Return True if one of the patterns matches the name of a stack."""
    return bool(stack) and any(fnmatchcase(stack, pattern) for pattern in patterns)


def is_secure_url(url: str) -> bool:
    """Return True if signing keys may be fetched from a URL: it uses HTTPS, or stays on the same machine."""
    return len(url) <= _URL_LENGTH and _SECURE_URL.fullmatch(url) is not None
