"""Binding of certificates and dashboard sessions to one user record, which makes a revocation final.

A user who is removed and added again has a record of a new generation. Credentials name the generation that they were issued
for, so those of the earlier record stay revoked. No list of revoked certificates is needed.
"""

from __future__ import annotations

from stackd.engine.state.model import User
from stackd.security.authority import BACKDATED_NS
from stackd.security.identity import CertificateInfo, UserIdentity

NO_GENERATION = -1
"""Marks a user certificate as revoked: no existing user record has this generation number."""


def generation_of(user: User) -> int:
    """Return the number that distinguishes this user record from an earlier, removed user of the same name. A record from
    an early release has no such number, so the record's creation time is used.
    """
    return user.generation or user.created_at


def certificate_generation(certificate: CertificateInfo, user: User | None) -> int:
    """Return the generation that a user certificate was issued for, which is the number that tells a re-added user from a
    removed one of the same name. `user` is the current record with the certificate's name.

    A certificate from an earlier release contains no generation. It can only belong to a record without a stored generation,
    and only if it is not clearly older than that record. The managers' clocks may differ by `BACKDATED_NS`.
    """
    identity = certificate.identity
    if isinstance(identity, UserIdentity) and identity.generation:
        return identity.generation
    issued_at = certificate.not_before + BACKDATED_NS
    if user is None or user.generation or issued_at + BACKDATED_NS < user.created_at:
        return NO_GENERATION
    return generation_of(user)
