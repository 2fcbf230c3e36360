"""The calls of the Control service that are about sources: what the cluster follows."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.views import SourceView, View
from stackd.engine.state.values import UserRole
from stackd.gitops.credentials import Credentials

MAIN = "main"
"""The name of the source that `stackd up` and `stackd cluster init` follow. Pointed elsewhere it is still the same source:
stacks of one name go on, and what the new place lacks goes once somebody has approved that."""


class SourcesView(Message, frozen=True, kw_only=True):
    items: tuple[SourceView, ...]


class PutSourceRequest(Message, frozen=True, kw_only=True):
    """Follow a repository, or change how a source is followed; None leaves that as it is. `new`: there must be none of this
    name yet, else there must be one. The parts of `credentials` take the place of those that there are, and none at all takes
    them away. `default_allowed`: its stacks may ask of hosts what the cluster says. `signers`: who may sign its commits, as a
    file of ssh or PGP has it; "" for everybody, and also without a signature. `reverts`: a commit that fails gives way
    to the last one that had converged."""

    name: str
    new: bool = False
    git: str | None = None
    ref: str | None = None
    path: str | None = None
    interval_ns: int | None = None
    allowed: tuple[str, ...] | None = None
    default_allowed: bool = False
    credentials: Credentials | None = None
    needs_approval: bool | None = None
    signers: str | None = None
    reverts: bool | None = None


class RemoveSourceRequest(Message, frozen=True, kw_only=True):
    """Follow a source no longer. Its stacks run on, unless they are to be removed, too."""

    name: str
    with_stacks: bool = False


class SuspendSourceRequest(Message, frozen=True, kw_only=True):
    """Leave everything as it is, whatever the source says, for so long (0: until it is resumed)."""

    name: str
    reason: str = ""
    span_ns: int = 0


class ApproveSourceRequest(Message, frozen=True, kw_only=True):
    """Let this commit go ahead: its whole id, as `SourceView.awaits` has it. `at_once`: also outside of its windows."""

    name: str
    commit: str
    at_once: bool = False


class TryNewsRequest(Message, frozen=True, kw_only=True):
    """Send a test message to everybody whom the settings of this source name."""

    name: str


class ToldView(View, frozen=True, kw_only=True):
    """The name of a target's secret, and why it wasn't told, "" if it was."""

    name: str
    error: str = ""
    error_code: str = ""
    hint: str = ""


class TryNewsView(Message, frozen=True, kw_only=True):
    items: tuple[ToldView, ...]


class ResumeSourceRequest(Message, frozen=True, kw_only=True):
    name: str


SOURCES = Unary("Control.Sources", Empty, SourcesView, needs=UserRole.VIEWER)
PUT_SOURCE = Unary("Control.PutSource", PutSourceRequest, SourceView)
REMOVE_SOURCE = Unary("Control.RemoveSource", RemoveSourceRequest, Empty)
SUSPEND_SOURCE = Unary("Control.SuspendSource", SuspendSourceRequest, SourceView, needs=UserRole.DEPLOYER)
APPROVE_SOURCE = Unary("Control.ApproveSource", ApproveSourceRequest, SourceView, needs=UserRole.DEPLOYER)
RESUME_SOURCE = Unary("Control.ResumeSource", ResumeSourceRequest, SourceView, needs=UserRole.DEPLOYER)
TRY_NEWS = Unary("Control.TryNews", TryNewsRequest, TryNewsView, needs=UserRole.DEPLOYER)

SOURCE_METHODS = methods_in(globals())
