"""Control service methods that predict the effect of a commit or the loss of a node. They change nothing."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.api.views import PlanView, View
from stackd.engine.state.values import UserRole
from stackd.spec.stack import StackSpec

PLAN_SECONDS = 360.0
"""Timeout for the plan of a commit, which may have to fetch the repository first."""


class BrokenFile(Message, frozen=True, kw_only=True):
    """A stack file with an error, which is skipped because its git source has `on_error: skip-stack`. `is_guess` means that the
    file declares no readable name, so `stack` is derived from its path.
    """

    file: str
    stack: str
    code: str
    message: str
    is_guess: bool = False


class Checkout(Message, frozen=True, kw_only=True):
    """The stacks in a user's local git working tree, which the client sends to preview their deployment. `files` has the path
    of each of `stacks`, and `settings` is the content of `.stackd.yaml`. The other fields are as in
    `gitops.snapshot.SourceSnapshot`.
    """

    stacks: tuple[StackSpec, ...]
    files: tuple[str, ...]
    settings: bytes | None = None
    broken: tuple[BrokenFile, ...] = ()
    paths: tuple[str, ...] = ()
    skipped: tuple[tuple[str, str], ...] = ()
    unseen: tuple[tuple[str, str], ...] = ()
    cluster_files: dict[str, bytes] | None = None
    """The cluster file and the files that it names, if the source manages the cluster."""


class PlanSourceRequest(Message, frozen=True, kw_only=True):
    """Request for a dry run of a deployment from the git source `source`. It plans the newest commit, or the result of merging
    `ref` into it, or the local working tree `checkout`. If `commit` is set, the request is refused unless that is the commit
    being planned. With `hide_values`, the plan has only what may be posted, whatever the caller's role. `approve_prune` and
    `resumes` plan `stackd sync --approve-prune` and `stackd source resume`. With `promote: stack`, `stacks` narrows the plan to
    these and the linked ones, or to these as the ref `hotfix` has them.
    """

    source: str
    ref: str = ""
    commit: str = ""
    checkout: Checkout | None = None
    hide_values: bool = False
    approve_prune: bool = False
    resumes: bool = False
    stacks: tuple[str, ...] = ()
    hotfix: str = ""
    hide_passwords: bool = False
    """Hide passwords in the parts of the plan that are printed as text."""
    approves: bool = False
    """Leave out the waits that `stackd approve` is about to end, and with `at_once` those that its `--now` ends."""
    at_once: bool = False
    rereads: bool = False
    """Plan `stackd sync --reread`."""
    retries: bool = False
    """Plan the commit as if it had not been rolled back."""


class CommandPlan(View, frozen=True, kw_only=True):
    """The predicted effect of a command, in words. `digest` changes when that effect does.

    A dialog of the dashboard repeats these in its later requests, so that they can't mean anything else:

    - `origin`: identifies the version that the action starts from, or is "" if the action is safe to repeat.
    - `release`: for the rollback of a stack, the number of the release to which it returns.
    """

    lines: tuple[str, ...]
    digest: str
    origin: str = ""
    release: int = 0


class PlanNodeLossRequest(Message, frozen=True, kw_only=True):
    """Request to predict what happens to services and volumes if `node` fails or, with `drain`, if it is drained."""

    node: str
    drain: bool = False


class ShortfallView(View, frozen=True, kw_only=True):
    """A service that would be short of replicas after a node is lost: only `running` of its `wanted` tasks would run."""

    service: str
    running: int
    wanted: int
    reason: str
    dependents: tuple[str, ...] = ()
    """If no task would run, the stacks that need its stack."""


class LostVolumeView(View, frozen=True, kw_only=True):
    """A volume whose data is on a lost node. `backed_up_at` is None if it has no backup."""

    name: str
    backed_up_at: str | None


class LossCostView(View, frozen=True, kw_only=True):
    """One effect of a node's loss, and the `remedy` that avoids or limits it beforehand.

    `kind` is quorum | entry | builds | directory | replicas | data | placement. `subject` names the source, service or volume.
    `backed_up_at` is the time of the data's last backup.
    """

    kind: str
    effect: str
    remedy: str
    subject: str = ""
    backed_up_at: str | None = None


class NodeCostsView(View, frozen=True, kw_only=True):
    """The costs of losing `node`. Without `is_simulated`, it is unknown whether its tasks would fit elsewhere."""

    node: str
    costs: tuple[LossCostView, ...]
    is_simulated: bool


class LossReportView(View, frozen=True, kw_only=True):
    """The costs of losing each single node."""

    nodes: tuple[NodeCostsView, ...]


class DrainStopView(View, frozen=True, kw_only=True):
    """The undeclared `data` that keeps a replica from leaving a drained node. `volume` is its name if it is a volume."""

    task: str
    data: str
    choices: tuple[str, ...]
    volume: str = ""


class NodeLossView(View, frozen=True, kw_only=True):
    """The predicted result of losing `node`. `quorum` and `ingress` describe the effect on the managers' Raft quorum and on
    HTTP ingress, and are "" if there is none. `left_behind` describes the data that moving tasks would not take along.
    """

    node: str
    services: tuple[ShortfallView, ...]
    volumes: tuple[LostVolumeView, ...] = ()
    quorum: str = ""
    ingress: str = ""
    left_behind: tuple[str, ...] = ()
    members: tuple[str, ...] = ()
    """For a drain, the missing members that it would wait for, or whose quorum it would risk."""
    sources: tuple[LossCostView, ...] = ()
    """The sources that would lose their builder or their watched directory."""
    stops: tuple[DrainStopView, ...] = ()
    """For a drain, the anonymous volumes and the data in containers whose tasks would stop until the node returns."""
    databases: tuple[str, ...] = ()
    """For a drain, the tasks of databases that would stop until the node returns."""
    mirrors: tuple[str, ...] = ()
    """The effects on the mirrors that have a copy on the node. For a drain, also the databases that a mirror would help."""


def _plan_targets(request: PlanSourceRequest) -> Targets:
    """Let a limited user ask only what one commit of a source would do. The handler keeps to the user's stacks."""
    plain = PlanSourceRequest(
        source=request.source, commit=request.commit, hide_values=request.hide_values, hide_passwords=request.hide_passwords
    )
    if request.commit and request == plain:
        return Targets(shared_sources=(request.source,))
    return Targets(refused="plan a whole source")


PLAN_SOURCE = Unary(
    "Control.PlanSource",
    PlanSourceRequest,
    PlanView,
    needs=UserRole.VIEWER,
    scope=Scope(_plan_targets),
    timeout_seconds=PLAN_SECONDS,
)
PLAN_NODE_LOSS = Unary("Control.PlanNodeLoss", PlanNodeLossRequest, NodeLossView, needs=UserRole.VIEWER)
PLAN_ANY_LOSS = Unary("Control.PlanAnyLoss", Empty, LossReportView, needs=UserRole.VIEWER, timeout_seconds=PLAN_SECONDS)

PLAN_METHODS = methods_in(globals())
