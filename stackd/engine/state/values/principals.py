"""The identities that act on a cluster, and the roles of users."""

from __future__ import annotations

import enum

from stackd.base.records import Record


class PrincipalKind(enum.StrEnum):
    LOCAL_USER = "local-user"
    CERTIFICATE = "certificate"
    NODE = "node"
    SOURCE = "source"
    SYSTEM = "system"


class Principal(Record):
    """The identity that performed an action: a user, a node, a GitOps source or stackd itself."""

    kind: PrincipalKind
    name: str

    def __str__(self) -> str:
        return f"{self.kind}:{self.name}"


SYSTEM = Principal(kind=PrincipalKind.SYSTEM, name="stackd")


class UserRole(enum.StrEnum):
    """The role of a remote user. Each role includes the permissions of the roles before it."""

    VIEWER = "viewer"
    DEPLOYER = "deployer"
    ADMIN = "admin"

    def allows(self, needed: UserRole) -> bool:
        order = tuple(UserRole)
        return order.index(self) >= order.index(needed)

    def within(self, other: UserRole) -> UserRole:
        """Return the less privileged of the two roles."""
        return self if other.allows(self) else other
