"""Revisions as clients and `-o json` see them."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.views import View
from stackd.engine.state.values import UserRole


class RevisionChangeView(View, frozen=True, kw_only=True):
    """What a revision changed. `action` is create | update | remove; of an update `field` is the key in the stack file, with
    its values as they stand there. Lists are only named: they often hold secrets."""

    service: str
    action: str
    field: str = ""
    before: str = ""
    after: str = ""
    file: str = ""
    line: int = 0


class EvidenceView(View, frozen=True, kw_only=True):
    """How a task of a revision has failed. `last_lines` are the end of its log."""

    task: str
    node: str
    at: str | None
    message: str
    exit_code: int | None
    last_lines: tuple[str, ...]


class RevisionView(View, frozen=True, kw_only=True):
    """One deployment, or a commit of which nothing was deployed: that has no `id`. `commit` is the digest of what was read,
    where there is no commit. `result` is rolling | converged | failed | rolled_back | superseded, without an `id` refused |
    waiting | overtaken (by the commit `newer`), and `message` says why. `more_changes` counts those that aren't listed.
    `kept`: the cluster still has all that it deployed. `back_from`: somebody went back to it, from this commit. `left` are
    stacks that it changes, but that waited for an approval or a window."""

    id: str
    commit: str
    source: str
    author: str
    subject: str
    principal: str
    deployed_at: str | None
    finished_at: str | None
    duration_seconds: float | None
    result: str
    message: str
    stacks: tuple[str, ...]
    changes: tuple[RevisionChangeView, ...]
    more_changes: int
    kept: bool
    back_from: str = ""
    approved_by: str = ""
    left: tuple[str, ...] = ()
    evidence: tuple[EvidenceView, ...] = ()
    newer: str = ""


class DiffRequest(Message, frozen=True, kw_only=True):
    """What lies between two revisions, each named by its commit or the beginning of that; `before` "" is the last one before
    the present that had converged, `after` "" what the source of `before` has deployed last."""

    before: str
    after: str = ""


class DiffView(View, frozen=True, kw_only=True):
    """`changes` lead from `before` to `after`. Those of a config or secret name it in `field`, and never its content."""

    before: RevisionView
    after: RevisionView
    changes: tuple[RevisionChangeView, ...]


class GoBackRequest(Message, frozen=True, kw_only=True):
    """Go back to a revision ("": the last one before the present that had converged) with all its stacks. `source` says whose,
    where that isn't clear. `approve_prune`: even if most of the present stacks go."""

    revision: str = ""
    source: str = ""
    approve_prune: bool = False


class GoneBack(Message, frozen=True, kw_only=True):
    """`left` is the commit that somebody went back from. The rest is as in `ApplyResponse`; `gone` are services that the
    revision doesn't have."""

    revision: RevisionView
    left: str
    changed: bool
    services: tuple[str, ...]
    submissions: tuple[int, ...] = ()
    gone: tuple[str, ...] = ()


DIFF = Unary("Control.Diff", DiffRequest, DiffView, needs=UserRole.VIEWER)
GO_BACK = Unary("Control.GoBack", GoBackRequest, GoneBack, needs=UserRole.DEPLOYER)

REVISION_METHODS = methods_in(globals())
