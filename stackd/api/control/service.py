"""Control service methods that deploy, list, change and remove stacks and services, and that show the state of the cluster."""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.api.control.history import HistoryEntryView
from stackd.api.control.revisions import EndingView, RevisionView
from stackd.api.control.scopes import (
    DEPLOYMENT,
    LISTING,
    SOURCE_SYNC,
    STACK_EVENTS,
    STACKS_AND_SERVICES,
)
from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.rpc.scope import FILTERED, NAMED_SERVICE, NAMED_STACK, PUBLIC
from stackd.api.views import (
    CallerView,
    EventView,
    NodeView,
    PlanView,
    ServiceResultView,
    ServiceView,
    StackView,
    StatusView,
    TaskView,
    WarningView,
)
from stackd.engine.state.values import UserRole, VolumeLocation
from stackd.engine.state.values.notices import AppliedCommit
from stackd.spec.diff.key_positions import KeyPosition
from stackd.spec.hazards import Hazard
from stackd.spec.stack import StackSpec


class StackOrigin(Message, frozen=True, kw_only=True):
    """The git repository of a stack's file: its path on the client, and the hosts and paths of its remotes."""

    stack: str
    checkout: str
    remotes: tuple[str, ...] = ()
    is_name_guessed: bool = False
    commit: AppliedCommit | None = None


class ApplyRequest(Message, frozen=True, kw_only=True):
    """Request to deploy stacks.

    - `files`: the file that each stack came from, in the same order.
    - `base_version`: refuse if the cluster state has changed since a dry run saw this version (0: don't check).
    - `places`: the position of each key in the stack files.
    - `reverts`: on failure, roll back to the last successful deployment.
    - `alone`: create each stack as a single service with the stack's name.
    - `as_written`: don't resolve image tags to digests. `refreshes_images`: resolve all, even pinned ones.
    - `follows_tags`: resolve the tags of unchanged services too, unless they are pinned.
    - `accepted_variables`: those that services with data may take from an encrypted file that an earlier release ignored.
    - `file_hazards`: the hazards that the loader has found, by stack. None if the client doesn't look for them.
    - `abandoned_volumes`: the volumes and host folders with data that empty ones may replace.
    - `allows_older_commit`: a stack's commit may be an ancestor of the deployed one.
    - `homes`: the nodes that already have the volumes' data.
    - `environment`, `suffix`: the environment that the stacks were loaded for, and the suffix that was appended to their names.
    - `preview_ns`: deploy the stacks as previews, which are removed after this time.
    - `author`, `subject`: how the history describes a deployment from a CI job.
    """

    stacks: tuple[StackSpec, ...]
    files: tuple[str, ...]
    adopt: bool = False
    override: bool = False
    base_version: int = 0
    places: tuple[KeyPosition, ...] = ()
    reverts: bool = False
    alone: bool = False
    as_written: bool = False
    homes: tuple[VolumeLocation, ...] = ()
    environment: str = ""
    preview_ns: int = 0
    suffix: str = ""
    author: str = ""
    subject: str = ""
    refreshes_images: bool = False
    origins: tuple[StackOrigin, ...] = ()
    retries: bool = False
    """Also try again the services whose programs have started and failed."""
    keeps_failure: bool = False
    """Revert nothing on failure, whatever the files say."""
    built_bases: tuple[tuple[str, str], ...] = ()
    """The stacks and services whose images the client has built for other builds to use."""
    bypassed_bases: tuple[tuple[str, str], ...] = ()
    """Those for which it has taken an existing image, because a build has failed."""
    revert_groups: tuple[tuple[str, str], ...] = ()
    """Each stack whose `revert_group` isn't `all`, with that value."""
    follows_tags: bool = False
    accepted_variables: tuple[str, ...] = ()
    file_hazards: dict[str, tuple[Hazard, ...]] | None = None
    abandoned_volumes: tuple[str, ...] = ()
    allows_older_commit: bool = False
    needs: tuple[tuple[str, str], ...] | None = None
    """Each stack with each that it needs, or None to keep what is stored. The client keeps the order."""
    checks_file_list: bool = False
    """`file_hazards` has each unused COMPOSE_FILE. The command line of 2.0 doesn't look for that."""


class ApplyResponse(Message, frozen=True, kw_only=True):
    """The result of a deploy. `submissions` has the spec version that this deploy gave each of `services`, so that a client
    waiting for the rollout can recognize a later change by its higher version.
    """

    revision: str
    changed: bool
    services: tuple[str, ...]
    submissions: tuple[int, ...] = ()
    warnings: tuple[WarningView, ...] = ()
    retried: tuple[str, ...] = ()
    """The unchanged services that had failed, and are tried again."""
    restarted: tuple[str, ...] = ()
    """The unchanged services that `refreshes_images` restarts, because their image was pushed to the cluster again."""


class PlanRequest(Message, frozen=True, kw_only=True):
    """Request for a dry run of a deploy. `brief` asks only for the spec changes, without simulating the rollout. With
    `as_written`, image tags are not resolved.
    """

    stacks: tuple[StackSpec, ...]
    files: tuple[str, ...]
    adopt: bool = False
    override: bool = False
    brief: bool = False
    as_written: bool = False
    environment: str = ""
    preview_ns: int = 0
    suffix: str = ""
    refreshes_images: bool = False
    origins: tuple[StackOrigin, ...] = ()
    follows_tags: bool = False
    accepted_variables: tuple[str, ...] = ()
    file_hazards: dict[str, tuple[Hazard, ...]] | None = None
    abandoned_volumes: tuple[str, ...] = ()
    allows_older_commit: bool = False
    needs: tuple[tuple[str, str], ...] | None = None


class SyncRequest(Message, frozen=True, kw_only=True):
    """Request to deploy from a watched git repository or directory now ("" for all of them). `approve_prune` approves stack
    removals that await approval, and `adopt` takes over stacks that were deployed from elsewhere. With `only_news`, manual
    changes to services are kept if the files haven't changed. `abandon_volumes` names volumes with data that the commit may
    replace with empty ones.
    """

    source: str = ""
    approve_prune: bool = False
    adopt: bool = False
    only_news: bool = False
    abandon_volumes: tuple[str, ...] = ()
    only_sources: bool = False
    """The caller reads only the `sources` of the reply. The rest of a large cluster's status costs more than a small commit."""


class EventsRequest(Message, frozen=True, kw_only=True):
    """Request for the events after sequence number `after` (0: the last `limit` events). `follow` also streams new events, and
    `audit` selects only user actions.
    """

    after: int = 0
    limit: int = 100
    follow: bool = False
    stack: str = ""
    audit: bool = False


class HistoryRequest(Message, frozen=True, kw_only=True):
    """Request for the latest `limit` deployments (0: all) from the git repository or directory `source`, or from all of them if
    it is "". `passed` includes commits that were not deployed; those skipped for a newer commit are listed after it and don't
    count towards the limit. `entries` asks for the history's entries too, of which `limit` then counts each commit once.

    With `passed`, a deployment has converged only if its whole commit has. Without, it has its own result, for those who wait.
    """

    source: str = ""
    limit: int = 0
    passed: bool = False
    entries: bool = False
    commit: str = ""
    """Selects the entries of one commit."""
    masked: bool = False
    """Hides the private values in excerpts of logs, for the dashboard."""


class Revisions(Message, frozen=True, kw_only=True):
    """A list of past deployments, newest first. `entries` is None if not requested, after an internal error, and from 2.0."""

    items: tuple[RevisionView, ...]
    entries: tuple[HistoryEntryView, ...] | None = None


class ListRequest(Message, frozen=True, kw_only=True):
    """Request to list services or tasks, filtered by `stack`, `service` and, for tasks, `node` (name or ID); "" matches all.
    `history` includes finished tasks. A non-empty `names` selects only those services, if they exist. `revisions` asks for
    the results of these deployments along with the services.

    The response's ending is that of `revisions`, of the further `deployments`, and of `commits`, which are given by source.
    """

    stack: str = ""
    service: str = ""
    history: bool = True
    node: str = ""
    names: tuple[str, ...] = ()
    revisions: tuple[str, ...] = ()
    deployments: tuple[str, ...] = ()
    commits: dict[str, str] = msgspec.field(default_factory=dict)


class Stacks(Message, frozen=True, kw_only=True):
    items: tuple[StackView, ...]


class Services(Message, frozen=True, kw_only=True):
    """A list of services. `index` is the version of the cluster state that it was read from; the `Watch` RPC sends a new list
    when that changes. `results` has the result of each requested revision, by ID, if the cluster stores outcomes.
    """

    items: tuple[ServiceView, ...]
    index: int = 0
    results: dict[str, str] = msgspec.field(default_factory=dict)
    service_results: tuple[ServiceResultView, ...] = ()
    """The versions that the services in `names` run after a failure: of `revisions` or, without any, in their stack."""
    ending: EndingView | None = None
    """The ending of the requested deployments."""


class Tasks(Message, frozen=True, kw_only=True):
    items: tuple[TaskView, ...]


class Nodes(Message, frozen=True, kw_only=True):
    items: tuple[NodeView, ...]


class NameRequest(Message, frozen=True, kw_only=True):
    name: str
    override: bool = False


class SetStoppedRequest(Message, frozen=True, kw_only=True):
    """Request to stop stacks and services, or to start them again. The response lists the services concerned."""

    stopped: bool
    stacks: tuple[str, ...] = ()
    services: tuple[str, ...] = ()


class PauseRequest(Message, frozen=True, kw_only=True):
    """Request to pause or `resume` the rollout of a service."""

    name: str
    resume: bool = False


class ServiceDetail(Message, frozen=True, kw_only=True):
    """A service with its whole spec as JSON (secrets appear by name and digest only)."""

    service: ServiceView
    spec: Any
    previous_spec: Any = None
    rollback_warning: str = ""
    """The warning to show before `service rollback` starts `previous_spec`."""


class ScaleRequest(Message, frozen=True, kw_only=True):
    name: str
    replicas: int
    override: bool = False


class UpdateRequest(Message, frozen=True, kw_only=True):
    """Request to update one service directly. None leaves a setting unchanged, and `force` replaces the tasks even if nothing
    changes. With `as_written`, the image tag is not resolved to a digest.
    """

    name: str
    image: str | None = None
    env_add: tuple[str, ...] = ()
    env_remove: tuple[str, ...] = ()
    parallelism: int | None = None
    order: str | None = None
    force: bool = False
    override: bool = False
    as_written: bool = False
    disposable_add: tuple[str, ...] = ()
    disposable_remove: tuple[str, ...] = ()


class DownRequest(Message, frozen=True, kw_only=True):
    """Request to stop the daemon. With `remove`, all tasks and stacks are first removed from this single-node cluster."""

    remove: bool = True


class DownProgress(Message, frozen=True, kw_only=True):
    remaining: int
    message: str = ""
    done: bool = False


class VersionResponse(Message, frozen=True, kw_only=True):
    """The version and identity of the daemon that received the call, which need not be the leader."""

    version: str
    data_dir: str
    pid: int
    node_id: str = ""
    commit: str = ""
    python: str = ""
    openssl: str = ""


VIEWER, DEPLOYER = UserRole.VIEWER, UserRole.DEPLOYER

VERSION = Unary("Control.Version", Empty, VersionResponse, local=True, needs=VIEWER, scope=PUBLIC)
WHO = Unary("Control.Who", Empty, CallerView, needs=VIEWER, scope=PUBLIC)
STATUS = Unary("Control.Status", Empty, StatusView, needs=VIEWER, scope=FILTERED)
APPLY = Unary("Control.Apply", ApplyRequest, ApplyResponse, needs=DEPLOYER, scope=DEPLOYMENT)
PLAN = Unary("Control.Plan", PlanRequest, PlanView, needs=VIEWER, scope=DEPLOYMENT)
SYNC = Unary("Control.Sync", SyncRequest, StatusView, needs=DEPLOYER, scope=SOURCE_SYNC)
EVENTS = Streaming("Control.Events", EventsRequest, EventView, needs=VIEWER, scope=STACK_EVENTS)
HISTORY = Unary("Control.History", HistoryRequest, Revisions, needs=VIEWER, scope=FILTERED)
STACKS = Unary("Control.Stacks", Empty, Stacks, needs=VIEWER, scope=FILTERED)
SERVICES = Unary("Control.Services", ListRequest, Services, needs=VIEWER, scope=LISTING)
WATCH = Streaming("Control.Watch", ListRequest, Services, needs=VIEWER, scope=LISTING)
TASKS = Unary("Control.Tasks", ListRequest, Tasks, needs=VIEWER, scope=LISTING)
INSPECT = Unary("Control.Inspect", NameRequest, ServiceDetail, needs=VIEWER, scope=NAMED_SERVICE)
SCALE = Unary("Control.Scale", ScaleRequest, ServiceView, needs=DEPLOYER, scope=NAMED_SERVICE)
UPDATE = Unary("Control.Update", UpdateRequest, ServiceView, needs=DEPLOYER, scope=NAMED_SERVICE)
SET_STOPPED = Unary("Control.SetStopped", SetStoppedRequest, Services, needs=DEPLOYER, scope=STACKS_AND_SERVICES)
PAUSE = Unary("Control.Pause", PauseRequest, ServiceView, needs=DEPLOYER, scope=NAMED_SERVICE)
ROLLBACK = Unary("Control.Rollback", NameRequest, ServiceView, needs=DEPLOYER, scope=NAMED_SERVICE)
REMOVE_SERVICE = Unary("Control.RemoveService", NameRequest, Empty, needs=DEPLOYER, scope=NAMED_SERVICE)
REMOVE_STACK = Unary("Control.RemoveStack", NameRequest, Empty, needs=DEPLOYER, scope=NAMED_STACK)
NODES = Unary("Control.Nodes", Empty, Nodes, needs=VIEWER)
DOWN = Streaming("Control.Down", DownRequest, DownProgress, local=True)

SERVICE_METHODS = methods_in(globals())
