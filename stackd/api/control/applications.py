"""Stacks as their developers follow them: the site, the live commit, deployments and variables (design/apis)."""

from __future__ import annotations

import enum

from stackd.api.control.history import HistoryEntryView
from stackd.api.control.releases import StackReleaseView
from stackd.api.control.revisions import RevisionView
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER, FILTERED, Scope, Targets
from stackd.api.views import StackView, StatusView, View
from stackd.engine.state.values import UserRole


class ApplicationState(enum.StrEnum):
    """The one thing to know about a stack. The first that applies counts."""

    REMOVING = "removing"
    DOWN = "down"
    STOPPED = "stopped"
    DEPLOY_FAILED = "deploy_failed"
    FAILING = "failing"
    BUILD_FAILED = "build_failed"
    BUILDING = "building"
    PAUSED = "paused"
    DEPLOYING = "deploying"
    ROLLED_BACK = "rolled_back"
    DEGRADED = "degraded"
    SYNC_FAILED = "sync_failed"
    NEEDS_APPROVAL = "needs_approval"
    WAITING = "waiting"
    EMPTY = "empty"
    STARTING = "starting"
    LIVE = "live"
    UNKNOWN = "unknown"

    @property
    def words(self) -> str:
        """Return the state as people read it. The dashboard's `applications.js` has the same words."""
        return _WORDS.get(self, self.replace("_", " "))


_WORDS = {
    ApplicationState.REMOVING: "being removed",
    ApplicationState.DEPLOY_FAILED: "deployment failed",
    ApplicationState.PAUSED: "deployment paused",
    ApplicationState.WAITING: "update waiting",
    ApplicationState.EMPTY: "no services",
}


class CommitSummary(View, frozen=True, kw_only=True):
    """A commit, and the time `at` which it was deployed or, if it wasn't, first seen."""

    source: str
    commit: str
    subject: str
    at: str | None
    tag: str = ""


class ApplicationView(StackView, frozen=True, kw_only=True):
    """A stack in `stackd status` and the dashboard. The stack may still wait for its first deployment.

    - `live`: the commit whose tasks run. `newer` is a later one that is on its way, has failed or was rolled back.
    - `progress`: how far the build of `newer` is.
    - `image_labels`: as in `ImageLabelView`, by image.
    """

    state: ApplicationState
    url: str
    live: CommitSummary | None
    newer: CommitSummary | None
    progress: str
    image_labels: dict[str, str]
    has_worked: bool = True
    """False if none of its releases has worked, so that there is nothing to roll back to."""


class ApplicationStatus(Message, frozen=True, kw_only=True):
    """The cluster's status and its applications at one moment. `applications` is None if their states are unknown."""

    status: StatusView
    applications: tuple[ApplicationView, ...] | None = None


class ImageLabelView(View, frozen=True, kw_only=True):
    """The name under which people see a built image, such as `shop@3f2a91c` after its commit."""

    stack: str
    image: str
    label: str


class ImageLabels(Message, frozen=True, kw_only=True):
    items: tuple[ImageLabelView, ...] = ()


class DeploymentRequest(Message, frozen=True, kw_only=True):
    """Request for what a source has done with a `commit` (or a prefix). `id` chooses one of its revisions."""

    source: str
    commit: str
    id: str = ""
    masked: bool = False
    """Hides the private values in excerpts of logs, for the dashboard."""


class CommitStepView(View, frozen=True, kw_only=True):
    """A step on a commit's way, such as its build. `status` is ok | progress | decision | warn | bad | idle."""

    name: str
    status: str
    text: str


class Deployment(Message, frozen=True, kw_only=True):
    """A commit's entries in the history, the requested one first, and the stacks that may have logs of its builds.

    `releases` stand in for revisions that have expired, or that also concern stacks which the caller may not see. `steps`
    are those of the first entry.
    """

    items: tuple[RevisionView, ...] = ()
    releases: tuple[StackReleaseView, ...] = ()
    built_stacks: tuple[str, ...] = ()
    steps: tuple[CommitStepView, ...] = ()
    entry: HistoryEntryView | None = None
    """The entry of the history to which the first of `items` belongs, with the result of the whole commit."""
    waiting_commit: str = ""
    """The commit's full ID if changes of it wait at a gate, so that it has a plan. Otherwise ""."""
    stacks_to_roll_back: tuple[str, ...] = ()
    """The stacks in which it is failing, and whose rollback ends that."""
    may_return: bool = False
    """The first of `items`, or else of `releases`, has worked and no longer runs, and can be deployed again."""


class VariablesRequest(Message, frozen=True, kw_only=True):
    stack: str


class VariableFileView(View, frozen=True, kw_only=True):
    """The variables that a stack's services get from one encrypted file. If its path is unknown, it has no command."""

    names: tuple[str, ...]
    edit_command: str


class VariableNames(Message, frozen=True, kw_only=True):
    """A stack's encrypted variables, and the `others` of its services. Without any file, `add_command` creates one."""

    files: tuple[VariableFileView, ...] = ()
    others: tuple[str, ...] = ()
    add_command: str = ""


_OWN_STACK = Scope(lambda request: Targets(stacks=(request.stack,)))

APPLICATIONS = Unary("Control.Applications", Empty, ApplicationStatus, needs=UserRole.VIEWER, scope=FILTERED)
IMAGE_LABELS = Unary("Control.ImageLabels", Empty, ImageLabels, needs=UserRole.VIEWER, scope=FILTERED)
DEPLOYMENT = Unary("Control.Deployment", DeploymentRequest, Deployment, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)
VARIABLES = Unary("Control.Variables", VariablesRequest, VariableNames, needs=UserRole.VIEWER, scope=_OWN_STACK)

APPLICATION_METHODS = methods_in(globals())
