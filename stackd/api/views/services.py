"""Views of stacks, their services and their tasks."""

from __future__ import annotations

from stackd.api.views.base import View
from stackd.api.views.environments import PreviewView
from stackd.api.views.problems import ProblemView, WarningView
from stackd.api.views.reasons import ReasonView
from stackd.api.views.rehearsals import RehearsalView
from stackd.api.views.runs import RunsView


class PortView(View, frozen=True, kw_only=True):
    target: int
    published: int
    protocol: str
    mode: str


class TaskView(View, frozen=True, kw_only=True):
    """A task. `desired_state` and `state` are strings such as `running`.

    - `ports`: the host ports assigned for ports that the service publishes without an explicit number.
    - `failures`: the number of earlier tasks with the same spec that failed in this slot.
    - `last_lines`: the end of the log, if the task failed, or is slow to start or complete.
    - `why_made`, `why_stopped`: the reasons why the task was created and stopped.
    - `revision`: the commit of its service. `file` and `line` locate that commit's change to the service.
    - `current`: the task matches the service's current spec.
    - `canary`: the task runs, or ran, beside an old task to test an update.
    - `run`: for a job's task, the number of its run.
    """

    id: str
    name: str
    service: str
    stack: str
    slot: int
    node: str
    image: str
    desired_state: str
    state: str
    message: str
    error: str
    exit_code: int | None
    spec_version: int
    container_id: str
    pid: int
    created_at: str | None
    updated_at: str | None
    ports: tuple[PortView, ...] = ()
    failures: int = 0
    last_lines: tuple[str, ...] = ()
    why_made: str = ""
    why_stopped: str = ""
    revision: str = ""
    file: str = ""
    line: int = 0
    current: bool = False
    canary: bool = False
    run: int = 0


class CanaryView(View, frozen=True, kw_only=True):
    """The state of a canary: new tasks that run beside the old ones to test an update before it replaces any.

    - `phase`: starting, observing (until `until`), waiting, stopped or finished.
    - `verdict`: passed, unjudged, failed, or "" if there is none yet. `result` explains it.
    - `requests`, `errors`: the responses of its `tasks` while they run. The `old_` fields count those of the old tasks.
    """

    phase: str
    tasks: tuple[str, ...]
    until: str | None
    verdict: str
    result: str
    requests: int
    errors: int
    old_requests: int
    old_errors: int


class RolloutView(View, frozen=True, kw_only=True):
    state: str
    message: str
    started_at: str | None
    completed_at: str | None
    total: int
    done: int
    failed: int
    canary: CanaryView | None = None


class RefusalView(View, frozen=True, kw_only=True):
    """The reason for an error that keeps a task from starting and that waiting won't fix, and the time when it first
    occurred.
    """

    reason: str
    at: str | None


class OutcomeView(View, frozen=True, kw_only=True):
    """The state of a service's latest change.

    - `state`: waiting | rolling | paused | converged | failed.
    - `cause`: for a failure, frozen | update-failed | not-restarted | rejected | deadline | no-node | unreachable |
      dependency. `message`
      describes it.
    - `rollback`: the description of the completed rollback that has restored the present version, or "".
    - `has_deadline`: the change will get a result without anybody's decision.
    - `crashes`: the number of failed tasks of this version, until it has converged.
    """

    state: str
    cause: str = ""
    message: str = ""
    rollback: str = ""
    has_deadline: bool = True
    crashes: int = 0
    has_converged: bool = False
    """True if this version has converged at some time."""


class ServiceView(View, frozen=True, kw_only=True):
    """A service.

    - `running`: the number of running tasks with any spec. `updated` counts those with the current spec.
    - For a job, `replicas` is the number of required completions and `completed` the number so far. `iteration` counts how
      often the whole job was started, and is 0 for other services.
    - `refused`: set if a task can't run under the current conditions.
    - `failures`: the number of failed tasks, until the service converges again.
    - `has_previous`: the service can be rolled back.
    - `runs`: set for a job that runs on a schedule or by hand, and for a one-off command.
    - `removing`: the service was removed, and its tasks have yet to stop. A new service may already have its name.
    - `waits_for`: the dependencies that keep the service from starting, or its new version from rolling out.
    - `outcome`: None for a removed service.
    """

    id: str
    name: str
    stack: str
    mode: str
    image: str
    replicas: int
    running: int
    updated: int
    converged: bool
    health: str
    message: str
    ports: tuple[PortView, ...]
    version: int
    spec_version: int
    spec_digest: str
    rollout: RolloutView | None
    frozen: str
    override: bool
    revision: str
    created_at: str | None
    updated_at: str | None
    completed: int = 0
    iteration: int = 0
    refused: RefusalView | None = None
    failures: int = 0
    problem: ProblemView | None = None
    has_previous: bool = True
    removing: bool = False
    runs: RunsView | None = None
    waits_for: tuple[str, ...] = ()
    outcome: OutcomeView | None = None
    stopped: bool = False
    """True from `stackd stop` until `stackd start`. `health` becomes `stopped` once the tasks have ended."""
    depends_on: tuple[str, ...] = ()
    """The full names of the services in its `depends_on`."""
    kill_warning: WarningView | None = None
    """Set while `status` says that a task was killed after its grace period."""
    is_starting: bool = False
    """True while `problem`, or a failing `x-stackd.ready`, is only what an ordinary start shows."""
    watched_seconds: int = 0
    """The time until its update completes, once all replicas have the new version. Otherwise 0."""
    sync_warning: WarningView | None = None
    """Set if a sync would undo a change by hand with which the service has opened its data."""


class StackView(View, frozen=True, kw_only=True):
    name: str
    source: str
    file: str
    revision: str
    services: int
    converged: bool
    health: str
    sync: str
    message: str
    updated_at: str | None
    warnings: tuple[WarningView, ...] = ()
    environment: str = ""
    preview: PreviewView | None = None
    rehearsals: tuple[RehearsalView, ...] = ()
    needs: tuple[str, ...] = ()
    reasons: tuple[ReasonView, ...] = ()
