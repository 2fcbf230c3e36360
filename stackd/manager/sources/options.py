"""The request to a source: a poll, a user's sync, a plan or a hotfix."""

from __future__ import annotations

from dataclasses import dataclass

from stackd.engine.admit.precondition import Precondition


@dataclass(frozen=True, slots=True)
class Reread:
    """Asks to deploy `stacks`, or all, as this release reads them, and to let their `variables` take another value."""

    stacks: tuple[str, ...] = ()
    variables: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True, kw_only=True)
class SyncOptions:
    """The request that a decision answers. The defaults are those of `stackd sync`.

    - `force`: also undo manual changes, even if the commit is deployed already.
    - `approve_prune`, `adopt`, `takes_volumes`, `abandoned`: the user's consents (`Consent`).
    - `precondition`: nothing is written unless this plan still holds.
    - `is_plan`: draft the whole commit as if no gate were closed.
    - `is_hotfix`: the stacks pass no gate.
    - `new_images`: if False, only the tags that are deployed already are looked up.
    - `reread`: also deploy what only an upgrade of stackd has changed.
    """

    force: bool = True
    approve_prune: bool = False
    adopt: bool = False
    takes_volumes: bool = False
    abandoned: tuple[str, ...] = ()
    precondition: Precondition | None = None
    is_plan: bool = False
    is_hotfix: bool = False
    new_images: bool = True
    reread: Reread | None = None

    @property
    def has_consent(self) -> bool:
        return self.approve_prune or self.adopt or bool(self.abandoned)

    @property
    def obeys_gates(self) -> bool:
        return not (self.is_plan or self.is_hotfix)


SYNC = SyncOptions()
POLL = SyncOptions(force=False)
