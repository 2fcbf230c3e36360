"""The facts behind the notices that a release has killed or undone something (design/services)."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.base.time import Duration, Instant

ANCESTORS_KEPT = 50


class GraceKill(Record):
    """The first time that a service's task outlasted a grace period of this length. The service was at `spec_version`."""

    at: Instant
    period_ns: Duration
    spec_version: int


class ReturnedCode(Record):
    """Says that the images of `services` have the code again that a person has rolled back from `release` and its `commit`.

    Unless it `is_certain`, the commits could not be compared.
    """

    stack: str
    release: int
    commit: str
    services: tuple[str, ...]
    is_certain: bool = True


class AppliedCommit(Record):
    """The commit that a user had checked out for `apply`. All IDs have `ids.COMMIT_DIGITS` digits.

    - `ancestors`: its nearest ones. They are stored because the checkout of an older commit may not know the newer.
    - `known_since`: the time before which `ancestors` is incomplete, as in a shallow clone, or 0.
    - `replaced`: the newer commit that the stack had before, or "".
    """

    id: str
    committed_at: Instant
    ancestors: tuple[str, ...] = ()
    known_since: Instant = Instant(0)
    replaced: str = ""

    def is_ancestor_of(self, other: AppliedCommit) -> bool:
        """Return True if the known history of `other` has this commit."""
        return self.id != other.id and self.id in other.ancestors

    def precedes(self, other: AppliedCommit) -> bool:
        """Return True if this is an ancestor of `other`. Where that one's history is unknown, the dates decide."""
        if self.id == other.id or other.id in self.ancestors:
            return False
        return self.is_ancestor_of(other) or self.committed_at < other.known_since
