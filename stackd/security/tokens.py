"""Join tokens, with which a new node verifies the cluster's identity and authenticates itself.

    STKN-1-<digest of the root certificate, 50 characters>-<secret, 25 characters>

Both parts are base 36, so a double click selects them whole. The joining node checks the digest before it sends anything, and
the secret determines its role. Swarm's tokens have the same parts (semantics 20). This module does no I/O or logging, and a
token's repr hides the secret.
"""

from __future__ import annotations

import hmac
import re
import secrets
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.engine.state.values import Role

_PREFIX = "STKN"
_VERSION = "1"
_DIGEST_LENGTH = 50
_SECRET_LENGTH = 25
_SECRET_BYTES = 16
_TOKEN_PATTERN = re.compile(rf"{_PREFIX}-(\d+)-([0-9a-z]{{{_DIGEST_LENGTH}}})-([0-9a-z]{{{_SECRET_LENGTH}}})")
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A parsed join token. `digest` is the `base36_digest` of the root certificate's SHA-256."""

    digest: str
    secret: str

    def __str__(self) -> str:
        return f"{_PREFIX}-{_VERSION}-{self.digest}-{self.secret}"

    def __repr__(self) -> str:
        return f"JoinToken({self.digest[:8]}…)"

    @classmethod
    def parse(cls, text: str) -> JoinToken:
        """Parse a join token. Raises StackdError with security.token.bad or .newer_version."""
        match = _TOKEN_PATTERN.fullmatch(text.strip())
        if match is None:
            raise StackdError(
                "security.token.bad",
                "invalid or incomplete join token",
                hint="print the token again on a manager: stackd cluster join-token worker",
            )
        if match[1] != _VERSION:
            raise StackdError(
                "security.token.newer_version",
                "the join token was created by a newer version of stackd",
                hint="upgrade stackd on this node",
            )
        return cls(match[2], match[3])


@dataclass(frozen=True, slots=True)
class JoinSecrets:
    """The cluster's join token secrets for the worker and manager roles."""

    worker: str
    manager: str

    def __repr__(self) -> str:
        return "JoinSecrets()"

    def secret_for(self, role: Role, entry: str = "") -> str:
        """Return the secret of a role, or one that also binds its node to an `entry` of the cluster file.

        That one is keyed with the managers' secret, so that the workers' token doesn't yield it.
        """
        plain = self.manager if role is Role.MANAGER else self.worker
        digest = hmac.digest(self.manager.encode(), f"{plain} {entry}".encode(), "sha256")
        return base36(int.from_bytes(digest[:_SECRET_BYTES]), _SECRET_LENGTH) if entry else plain

    def role_of(self, secret: str, entry: str = "") -> Role | None:
        """Return the role that `secret` grants, or None if it is unknown. Compares in constant time."""
        given = secret.encode()
        is_worker = hmac.compare_digest(given, self.secret_for(Role.WORKER, entry).encode())
        is_manager = hmac.compare_digest(given, self.secret_for(Role.MANAGER, entry).encode())
        return Role.MANAGER if is_manager else Role.WORKER if is_worker else None


def new_secret() -> str:
    """Generate a join token secret of 128 random bits, in base 36."""
    return base36(int.from_bytes(secrets.token_bytes(_SECRET_BYTES)), _SECRET_LENGTH)


def base36_digest(sha256: bytes) -> str:
    """Encode a SHA-256 digest in base 36, as used in join tokens."""
    return base36(int.from_bytes(sha256), _DIGEST_LENGTH)


def base36(number: int, width: int) -> str:
    """Format `number` in base 36, zero-padded to `width` characters."""
    digits = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_DIGITS[digit])
    return "".join(reversed(digits)).rjust(width, "0")
