"""Views of the changes that a deployment would make."""

from __future__ import annotations

from stackd.api.views.base import View
from stackd.api.views.problems import WarningView


class ChangeView(View, frozen=True, kw_only=True):
    """One field that a deploy would change, as reported by a dry run, with its position in the stack file. Secrets are only
    marked as changed, never shown.
    """

    field: str
    before: str
    after: str
    file: str = ""
    line: int = 0
    column: int = 0
    variable_files: tuple[str, ...] = ()
    """The shared env files from which the value takes a variable."""


class PlanStepView(View, frozen=True, kw_only=True):
    """One predicted action on a task in the dry run of a deploy, `at_seconds` after the rollout would start."""

    at_seconds: float
    action: str
    task: str
    node: str
    reason: str


class FileChangeView(View, frozen=True, kw_only=True):
    """A config or mounted file whose content a deploy would change. `path` is in the container. `lines` are as in a unified
    diff; viewers get none.
    """

    path: str
    summary: str
    lines: tuple[str, ...] = ()


class PlannedCommitView(View, frozen=True, kw_only=True):
    """The git commit that a dry run was made for. For the dry run of a merge, `merged_into` is the commit of the branch that
    the cluster deploys from.
    """

    source: str
    id: str
    author: str = ""
    subject: str = ""
    merged_into: str = ""


class ServicePlanView(View, frozen=True, kw_only=True):
    """The changes that a dry run predicts for one service. `action` is create | update | remove | scale | unchanged.

    - `created`, `removed`: all tasks that start or stop, including replacements (`replaced`).
    - `lowest_running`: the minimum number of running tasks during the rollout.
    - `duration_seconds`: the predicted duration, excluding image pulls.
    - `on_node_files`: the nodes where its tasks run directly on the host, without their image.
    - `waits`: what the service waits for before its update starts.
    - `next_runs`: the next three times of a job's schedule.
    - `moved_tag`: set if the service would get another image although its tag is unchanged.
    - `if_crashes`: set if the service would stay below its replica count if its new tasks crashed.
    - `canary`: set if the update begins with a canary.
    - `entries`: the `changes`, with each entry of a list or map by itself.
    - `is_job`: its tasks run to completion, so it has no downtime.
    - `ready`: where new tasks without a health check must listen.
    - `requests`: what happens to the requests of its routes while its tasks are replaced.
    - `stops`: how long its old tasks may take to stop, if that is longer than by default. `duration_seconds` leaves it out.
    - `blocked`: why it would not converge. With `is_reverted`, the cluster would then undo the change.
    - `differs`: why it differs from its file apart from `action`. `changes` and `files` include those differences.
    """

    name: str
    stack: str
    action: str
    changes: tuple[ChangeView, ...]
    steps: tuple[PlanStepView, ...]
    replaced: int
    created: int
    removed: int
    lowest_running: int
    wanted: int
    duration_seconds: float
    placement: dict[str, int]
    blocked: str = ""
    on_node_files: tuple[str, ...] = ()
    waits: str = ""
    moved_tag: str = ""
    files: tuple[FileChangeView, ...] = ()
    if_crashes: str = ""
    canary: str = ""
    next_runs: tuple[str, ...] = ()
    is_job: bool = False
    ready: str = ""
    requests: str = ""
    entries: tuple[ChangeView, ...] = ()
    is_reverted: bool = False
    differs: str = ""
    stops: str = ""


class ObjectPlanView(View, frozen=True, kw_only=True):
    """The change of a network, config or secret that no service's plan shows. `action` is create, update or remove. `fields`
    names the changed keys, without their values.
    """

    kind: str
    name: str
    stack: str
    action: str
    fields: tuple[str, ...] = ()


class ViolationView(View, frozen=True, kw_only=True):
    """A rule violation in a stack file. `key` is the path of the offending key, which the client resolves to a file
    position.
    """

    code: str
    message: str
    hint: str
    stack: str
    key: str
    file: str = ""
    line: int = 0
    column: int = 0


class EntryPlanView(View, frozen=True, kw_only=True):
    """The change to an entry of the cluster file, such as `users.ann`. `action` is create, update or remove."""

    path: str
    action: str
    changes: tuple[ChangeView, ...] = ()
    line: int = 0


class PlanView(View, frozen=True, kw_only=True):
    """The result of a dry run of a deploy, computed by running the real orchestrator on a copy of the cluster state at version
    `base_version`. `replaced_volumes` are volumes with data that would be replaced by empty ones; `warnings` has the details.
    `changes` is True if the files differ from what runs, whatever would become of their deployment.

    The plan of a source's commit also has:

    - `digest`: identifies its effect, for `stackd approve --plan`.
    - `deferred`: what its deployment has to wait for.
    - `held_prune`, `skipped`: the stacks whose removal would be held back, and those that would be skipped for their errors.
    - `outline`: a short form as lines of text.
    - `values_hidden`: it has only what may be posted.
    """

    base_version: int
    changes: bool
    services: tuple[ServicePlanView, ...]
    prune: tuple[str, ...]
    refused: str = ""
    refused_hint: str = ""
    warnings: tuple[WarningView, ...] = ()
    violations: tuple[ViolationView, ...] = ()
    replaced_volumes: tuple[str, ...] = ()
    commit: PlannedCommitView | None = None
    digest: str = ""
    deferred: tuple[str, ...] = ()
    held_prune: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()
    outline: tuple[str, ...] = ()
    environment: str = ""
    is_preview: bool = False
    values_hidden: bool = False
    cluster: tuple[EntryPlanView, ...] = ()
    uploads: tuple[str, ...] = ()
    """The local files and directories that `stackd apply` sends to the cluster."""
    known_level: int = 6
    """The highest feature level whose fields the manager has read in the request. Managers up to level 6 don't report it."""
    objects: tuple[ObjectPlanView, ...] = ()
