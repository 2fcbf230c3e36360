"""The API for deployment history: public descriptions of past deployments (revisions), and RPC methods that compare two of them
or roll back to one.
"""

from __future__ import annotations

import enum

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.views import SavedVolumeView, View
from stackd.engine.state.values import UserRole

MIN_PREFIX_LENGTH = 4
"""Minimum length of a commit hash prefix by which a user can name a past deployment."""

UNKNOWN_DECISION = "unknown"


class RevisionChangeView(View, frozen=True, kw_only=True):
    """One change that a deployment made to a service. `action` is create | update | remove. For an update, `field` is the key
    in the stack file, and the values are shown as written there. Values of lists are omitted because they often contain
    secrets.
    """

    service: str
    action: str
    field: str = ""
    before: str = ""
    after: str = ""
    file: str = ""
    line: int = 0
    entries: tuple[str, ...] = ()
    """The change of each entry of a list or map, as in "SMTP_HOST removed"."""


class HealingView(View, frozen=True, kw_only=True):
    """The `changes` with which `self_heal` has undone changes by hand in a stack."""

    stack: str
    at: str | None
    changes: tuple[RevisionChangeView, ...]


class EvidenceView(View, frozen=True, kw_only=True):
    """The failure of one task during a deployment, kept to show why the deployment failed. `last_lines` is the end of the
    task's log.
    """

    task: str
    node: str
    at: str | None
    message: str
    exit_code: int | None
    last_lines: tuple[str, ...]


class PhaseView(View, frozen=True, kw_only=True):
    """A part of a deployment's duration. `name` is fetch, pull, migration (any job), start, health, monitor or other. The fetch
    of a commit precedes the revision, and isn't part of its `duration_seconds`.
    """

    name: str
    seconds: float


class RemainsView(View, frozen=True, kw_only=True):
    """The part of a stack's failed release that is still in effect.

    - `revision`: the deployment that brought the release.
    - `services`: those that still run it. `has_newer_data` is True if it has opened the data of any.
    - `message`: says what the changed services run, what may yet change, and which jobs a rollback hasn't undone.
    - `rollback`: the command that returns them, or "".
    - `advice`: the settings that would have avoided the outage or the failure.
    """

    stack: str
    revision: str
    services: tuple[str, ...]
    message: str
    rollback: str
    has_newer_data: bool
    advice: tuple[str, ...]


def rollback_step(command: str, *, all_services: bool = False, has_newer_data: bool = False) -> str:
    """Return the hint that suggests a rollback command, for the manager's problems and the CLI's errors."""
    if not command:
        return ""
    action = "return all services" if all_services else "return"
    step = f"run `{command}` to {action} to the previous version"
    if has_newer_data:
        step += ", if it can read the newer data"
    return step


class CommitBuildView(View, frozen=True, kw_only=True):
    """A build that keeps, or has kept, a commit from being deployed to `stack`.

    `state` is building | failed | waiting (for a builder or a person). `last_lines` last only until the next commit.
    """

    build: str
    stack: str
    services: str
    state: str
    log_command: str
    message: str = ""
    last_lines: tuple[str, ...] = ()


class Remaining(enum.StrEnum):
    """The work that a deployment still does by itself."""

    NOTHING = ""
    DEPLOYMENT = "deployment"
    UPDATES = "updates"
    """A service has failed, and others are still getting the new version."""
    DECISION = "decision"
    """The cluster is deciding whether to revert it."""
    REVERT = "revert"


class EndingView(View, frozen=True, kw_only=True):
    """The result of a deployment or a commit or, while something is `remaining`, its state so far.

    - `state`: a state of a commit. It is failed as soon as a service has failed, and rolled_back once a revert has begun.
    - `remaining`: deployment | updates | decision | revert, or "" if nothing more happens without a person, a member or a node.
    - `decision`: due | done | refused for its automatic revert, or "" if it asks for none. It is unknown for a failure from
      before all managers had 1.6.
    - `failed`, `revert`: the IDs of the failed revision, and of its latest automatic revert.
    - `earlier_state`: in the history, the result that it had until a revert or a user rolled it back, or "".
    """

    state: str
    remaining: str = ""
    decision: str = ""
    failed: str = ""
    revert: str = ""
    earlier_state: str = ""

    @property
    def is_over(self) -> bool:
        return not self.remaining

    @property
    def is_failing(self) -> bool:
        """Return True between the first failure and the ending."""
        return self.state in ("failed", "rolled_back", "paused") and not self.is_over


class RevisionView(View, frozen=True, kw_only=True):
    """A deployment, or a commit that was not deployed (which has no `id`).

    - `commit`: the commit, or a digest of the files if there is no commit.
    - `result`: rolling | converged | failed | rolled_back | superseded; without an `id`, refused | waiting | overtaken (by the
      commit `newer`). A commit whose only changes were refused has an `id` too. `message` gives the reason.
    - `more_changes`: the number of changes that aren't listed.
    - `kept`: the cluster still stores everything that the revision deployed.
    - `back_from`: the commit from which a user rolled back to this revision.
    - `snapshots`: the snapshots that were taken before it, as far as they are kept.
    - `changed`: the stacks that it released or removed, or None if an earlier stackd has recorded it.
    - `left`: stacks that the revision changes, but that were waiting for an approval or a deploy window.
    """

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
    phases: tuple[PhaseView, ...] = ()
    snapshots: tuple[SavedVolumeView, ...] = ()
    changed: tuple[str, ...] | None = None
    rolled_back_by: str = ""
    """The principal that has rolled it back after it had ended with `result`."""
    may_revert: bool = False
    """A failure may be followed by an automatic revert."""
    remains: tuple[RemainsView, ...] = ()
    may_reinstate: bool = False
    """It is a revert whose old version is failing, and another revision may bring back the version that it replaced."""
    builds: tuple[CommitBuildView, ...] = ()
    """Its commit's unfinished and failed builds. They don't change `result`."""
    tag: str = ""
    """The release tag of its commit, if the source has found it by one."""
    ending: EndingView | None = None
    """Its ending, which includes its revert. None for a commit that was not deployed."""
    fix: str = ""
    """The way in which a correction reaches its stacks, if it has failed."""
    healings: tuple[HealingView, ...] = ()
    """The last times that `self_heal` has restored its stacks, newest first."""
    live_in: tuple[str, ...] = ()
    """If it has failed or was rolled back, the stacks in which it has worked and still runs."""


class DiffRequest(Message, frozen=True, kw_only=True):
    """Request to compare two past deployments, each given by a commit, a commit prefix or a source's name. An empty `before`
    means the last successful deployment before the current one. An empty `after` means the latest deployment from the same
    repository or directory as `before`. With `hide_values`, two sources are compared as for a viewer.
    """

    before: str
    after: str = ""
    hide_values: bool = False


class DiffView(View, frozen=True, kw_only=True):
    """The changes between the deployments `before` and `after`. A change to a config or secret has its name in `field`, and
    never its content.
    """

    before: RevisionView
    after: RevisionView
    changes: tuple[RevisionChangeView, ...]


class RollbackRevisionRequest(Message, frozen=True, kw_only=True):
    """Request to roll back all stacks deployed from a git repository to an earlier deployment ("" for the last successful one
    before the current one). `source` names the repository, and is needed only if that is ambiguous. `approve_prune` allows the
    rollback even if it removes most current stacks. If `latest` is set, the request is refused unless it is still the ID of the
    repository's latest deployment, so that the rollback does what its dry run showed.
    """

    revision: str = ""
    source: str = ""
    approve_prune: bool = False
    latest: str = ""


class RollbackRevisionResponse(Message, frozen=True, kw_only=True):
    """The result of rolling back to an earlier deployment. `left` is the commit that was undone, and `gone` lists the services
    that the earlier deployment doesn't have. `submissions` has the new spec version of each of `services`.
    """

    revision: RevisionView
    left: str
    changed: bool
    services: tuple[str, ...]
    submissions: tuple[int, ...] = ()
    gone: tuple[str, ...] = ()


class RollbackPreview(View, frozen=True, kw_only=True):
    """The changes that a rollback to the deployment `target` would make to the services as they are now. `latest` is the ID of
    the source's latest deployment, and `skipped` lists the newer commits that are passed over, newest first.
    """

    target: RevisionView
    latest: str
    changes: tuple[RevisionChangeView, ...]
    skipped: tuple[RevisionView, ...] = ()
    warnings: tuple[str, ...] = ()
    release: int = 0
    """For the rollback of one stack, the number of the target. `latest` then identifies the stack's latest release."""
    is_reverted: bool = False
    """True if an automatic revert has already returned to the target, so that the rollback does nothing."""


PREVIEW_ROLLBACK = Unary("Control.PreviewRollback", RollbackRevisionRequest, RollbackPreview, needs=UserRole.VIEWER)
DIFF = Unary("Control.Diff", DiffRequest, DiffView, needs=UserRole.VIEWER)
ROLLBACK_REVISION = Unary("Control.GoBack", RollbackRevisionRequest, RollbackRevisionResponse, needs=UserRole.DEPLOYER)

REVISION_METHODS = methods_in(globals())
