"""Binding of certificates and dashboard sessions to one user record, which makes a revocation final.

A user who is removed and added again has a record of a new generation. Credentials name the generation that they were issued
for, so those of the earlier record stay revoked. No list of revoked certificates is needed.
"""

from __future__ import annotations

from stackd.engine.state.model import User
from stackd.security.authority import BACKDATED_NS
from stackd.security.identity import CertificateInfo, UserIdentity

NO_GENERATION = -1
"""The generation of a credential that belongs to no current user record."""


def generation_of(user: User) -> int:
    """Return the generation of a user record, which tells a re-added user from the removed one. Below cluster feature level 6
    none is stored, and the creation time serves as one.
    """
    return user.generation or user.created_at


def certificate_generation(certificate: CertificateInfo, user: User | None) -> int:
    """Return the generation that a user certificate was issued for. `user` is the current record with its name.

    A certificate from an earlier release names none. It can only belong to a record without a stored generation, and only if
    it is not clearly older than that record. The managers' clocks may differ by `BACKDATED_NS`.
    """
    identity = certificate.identity
    if isinstance(identity, UserIdentity) and identity.generation:
        return identity.generation
    issued_at = certificate.not_before + BACKDATED_NS
    if user is None or user.generation or issued_at + BACKDATED_NS < user.created_at:
        return NO_GENERATION
    return generation_of(user)
