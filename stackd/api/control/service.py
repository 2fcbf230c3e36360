"""The Control service, `stackd.v1.Control`: methods, requests and responses for stacks, services and related objects."""

from __future__ import annotations

from typing import Any, cast

import msgspec

from stackd.api.control.actions import ACTION_METHODS
from stackd.api.control.backups import BACKUP_METHODS
from stackd.api.control.build_logs import BUILD_LOG_METHODS
from stackd.api.control.builders import BUILDER_METHODS
from stackd.api.control.builds import BUILD_METHODS
from stackd.api.control.cluster_file import CLUSTER_FILE_METHODS
from stackd.api.control.commits import COMMIT_METHODS
from stackd.api.control.dashboard import DASHBOARD_METHODS
from stackd.api.control.docker_api import DOCKER_METHODS
from stackd.api.control.environment_keys import ENVIRONMENT_KEY_METHODS
from stackd.api.control.exec import EXEC_METHODS
from stackd.api.control.images import PUSHED_IMAGE_METHODS
from stackd.api.control.ingress import INGRESS_METHODS
from stackd.api.control.plans import PLAN_METHODS
from stackd.api.control.registries import REGISTRY_METHODS
from stackd.api.control.releases import RELEASE_METHODS
from stackd.api.control.restores import RESTORE_METHODS
from stackd.api.control.revisions import REVISION_METHODS, RevisionView
from stackd.api.control.runs import RUN_METHODS
from stackd.api.control.scopes import (
    DEPLOYMENT,
    LISTING,
    NAMED_CONFIG,
    NAMED_OBJECT,
    NAMED_VOLUME,
    OBJECT_USERS,
    SOURCE_SYNC,
    STACK_EVENTS,
    STACKS_AND_SERVICES,
)
from stackd.api.control.sign_ins import SIGN_IN_METHODS
from stackd.api.control.sources import SOURCE_METHODS
from stackd.api.control.stats import STATS_METHODS
from stackd.api.control.swarm_migration import SWARM_METHODS
from stackd.api.control.urls import URL_METHODS
from stackd.api.control.why import WHY_METHODS
from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER, CHECKED_ON_ADMISSION, FILTERED, NAMED_SERVICE, NAMED_STACK, PUBLIC
from stackd.api.views import (
    CallerView,
    ClusterView,
    ConfigView,
    EventView,
    FileKeyView,
    LogLineView,
    NetworkKeysView,
    NetworkNodeView,
    NetworkView,
    NodeView,
    PlanView,
    SecretView,
    ServiceView,
    StackView,
    StatusView,
    TaskView,
    VolumeView,
    WarningView,
)
from stackd.engine.state.values import UserRole, VolumeLocation
from stackd.spec.diff.key_positions import KeyPosition
from stackd.spec.stack import ExternalKind, NetworkSpec, StackSpec


class StackOrigin(Message, frozen=True, kw_only=True):
    """The git repository of a stack's file: its path on the client, and the hosts and paths of its remotes."""

    stack: str
    checkout: str
    remotes: tuple[str, ...] = ()
    is_name_guessed: bool = False


class ApplyRequest(Message, frozen=True, kw_only=True):
    """Request to deploy stacks.

    - `files`: the file that each stack came from, in the same order.
    - `base_version`: refuse if the cluster state has changed since a dry run saw this version (0: don't check).
    - `places`: the position of each key in the stack files.
    - `reverts`: on failure, roll back to the last successful deployment.
    - `alone`: create each stack as a single service with the stack's name.
    - `as_written`: don't resolve image tags to digests. `refreshes_images`: resolve those of unchanged services too.
    - `homes`: the nodes that already have the volumes' data.
    - `lists_compose_keys`: the client has filled in `ServiceSpec.compose_keys`; clients of older versions don't.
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
    lists_compose_keys: bool = False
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
    """Request for a dry run of a deploy. `brief` asks only for the spec changes, without simulating the rollout; an older
    manager returns both. With `as_written`, image tags are not resolved.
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
    count towards the limit.
    """

    source: str = ""
    limit: int = 0
    passed: bool = False


class Revisions(Message, frozen=True, kw_only=True):
    """A list of past deployments, newest first."""

    items: tuple[RevisionView, ...]


class ListRequest(Message, frozen=True, kw_only=True):
    """Request to list services or tasks, filtered by `stack`, `service` and, for tasks, `node` (name or ID); "" matches all.
    `history` includes finished tasks. A non-empty `names` selects only those services, if they exist; an older manager ignores
    it and lists all. `revisions` asks for the results of these deployments along with the services.
    """

    stack: str = ""
    service: str = ""
    history: bool = True
    node: str = ""
    names: tuple[str, ...] = ()
    revisions: tuple[str, ...] = ()


class Stacks(Message, frozen=True, kw_only=True):
    items: tuple[StackView, ...]


class Services(Message, frozen=True, kw_only=True):
    """A list of services. `index` is the version of the cluster state that it was read from; the `Watch` RPC sends a new list
    when that changes. `results` has the result of each requested revision, by ID, if the cluster stores outcomes.
    """

    items: tuple[ServiceView, ...]
    index: int = 0
    results: dict[str, str] = msgspec.field(default_factory=dict)


class Tasks(Message, frozen=True, kw_only=True):
    items: tuple[TaskView, ...]


class Nodes(Message, frozen=True, kw_only=True):
    items: tuple[NodeView, ...]


class IngressRequest(Message, frozen=True, kw_only=True):
    """Changes to the settings of the ingress proxies. `trust` and `distrust` add and remove trusted proxy networks.
    `middlewares` are middleware definitions in the form of Traefik labels, and replace the cluster's current ones. None leaves
    a setting unchanged.
    """

    trust: tuple[str, ...] = ()
    distrust: tuple[str, ...] = ()
    access_log: bool | None = None
    header_limit: int | None = None
    middlewares: dict[str, str] | None = None
    default_rule: str | None = None


class ClusterRequest(Message, frozen=True, kw_only=True):
    """Request to update the cluster's settings. None leaves a setting unchanged.

    - `address_pools` (IPv4 CIDR) and the prefix length `subnet_bits` apply to subnets allocated from now on.
    - `disallow` is removed from the host access permitted to stack files, and then `allow` is added. Each entry is an absolute
      path, or "host" for everything.
    - `acme_email` enables ACME certificates for public host names ("" disables them), from the server at `acme_directory` (""
      for the default). `acme_roots` (PEM) are the CA roots trusted for that server.
    - `acme_eab_kid` and `acme_eab_key` (base64url) bind the ACME account to an existing account at the CA.
    - `acme_challenge` is the challenge type. For dns-01, the managers run the program `acme_hook` ("" for none) to update DNS.
    - `acme_dns` is a DNS provider ("" for none) to use instead of a hook, with its options in the secret `acme_dns_secret`.
    - `backup_to` is the backup target for the cluster state, or "" for none.
    - `docker_settings` are stored only for Docker clients.
    - `audit_days` is the retention of the audit log.
    - `notify` names the secrets that hold the cluster-wide notification targets.
    - `pushed_image_retention_seconds` is the age at which unneeded pushed images are removed, or 0 to keep them.
    - `log_retention_seconds` and `log_max_bytes` limit the logs of removed tasks on each node.
    - `path_mtu` limits the size of the tasks' packets between nodes, with their encapsulation; 0 removes the limit.
    - `encrypt_traffic` sends all of the tasks' traffic between nodes through WireGuard.
    """

    history: int | None = None
    rebalance: int | None = None
    address_pools: tuple[str, ...] | None = None
    subnet_bits: int | None = None
    allow: tuple[str, ...] = ()
    disallow: tuple[str, ...] = ()
    acme_email: str | None = None
    acme_directory: str = ""
    acme_roots: bytes = b""
    backup_to: str | None = None
    backup_schedule: str | None = None
    docker_settings: str | None = None
    acme_challenge: str | None = None
    acme_hook: str | None = None
    audit_days: int | None = None
    acme_eab_kid: str = ""
    acme_eab_key: str = ""
    notify: tuple[str, ...] | None = None
    pushed_image_retention_seconds: int | None = None
    log_retention_seconds: int | None = None
    log_max_bytes: int | None = None
    ingress: IngressRequest | None = None
    acme_dns: str | None = None
    acme_dns_secret: str = ""
    name: str | None = None
    dashboard: str | None = None
    path_mtu: int | None = None
    encrypt_traffic: bool | None = None

    def __repr__(self) -> str:
        return "ClusterRequest()"


class Networks(Message, frozen=True, kw_only=True):
    items: tuple[NetworkView, ...]


class NetworkNodes(Message, frozen=True, kw_only=True):
    items: tuple[NetworkNodeView, ...]


class Volumes(Message, frozen=True, kw_only=True):
    items: tuple[VolumeView, ...]
    selects_copies: bool = False
    """False from managers before version 1.2, which would ignore the `node` of a release, a restore or a move."""


class ReleaseVolumeRequest(Message, frozen=True, kw_only=True):
    """Request to unpin a volume's services from the node that has its data, so that they can start elsewhere: without the data,
    or with the copy on the node `to` (name or ID). `node` limits that to the users of one node's copy.
    """

    name: str
    to: str = ""
    node: str = ""


class RemoveVolumeRequest(Message, frozen=True, kw_only=True):
    """Request to delete the copy of a volume on a node (name or ID, or "" if there is only one copy)."""

    name: str
    node: str = ""


class Configs(Message, frozen=True, kw_only=True):
    items: tuple[ConfigView, ...]


class ConfigDetail(Message, frozen=True, kw_only=True):
    """A config with its content."""

    config: ConfigView
    data: bytes


class Secrets(Message, frozen=True, kw_only=True):
    items: tuple[SecretView, ...]


class FileKeys(Message, frozen=True, kw_only=True):
    """The cluster's age keys, which decrypt SOPS files in git sources. New files are encrypted to the first key."""

    items: tuple[FileKeyView, ...]


class AddFileKeyRequest(Message, frozen=True, kw_only=True):
    """Request to add an age private key, or to generate one if `identity` is "". With `only_first`, do nothing if a key
    exists.
    """

    identity: str = ""
    only_first: bool = False

    def __repr__(self) -> str:
        return f"AddFileKeyRequest(only_first={self.only_first})"


class OpenFileKeyRequest(Message, frozen=True, kw_only=True):
    """Request to decrypt the data key of a SOPS file. `messages` has the encrypted key for each of the file's recipients."""

    messages: tuple[str, ...]


class OpenedFileKey(Message, frozen=True, kw_only=True):
    """The decrypted data key of a SOPS file. The repr omits it."""

    key: bytes

    def __repr__(self) -> str:
        return "OpenedFileKey()"


class NetworkRequest(Message, frozen=True, kw_only=True):
    """Request to create a network."""

    spec: NetworkSpec


class FileRequest(Message, frozen=True, kw_only=True):
    """Request to create a config or secret. The repr omits the content."""

    name: str
    data: bytes
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    template: str = ""
    stack: str = ""

    def __repr__(self) -> str:
        return f"FileRequest(name={self.name!r}, data=<{len(self.data)} bytes>)"


class ContentRequest(Message, frozen=True, kw_only=True):
    """Request to replace the content of a config or secret. The repr omits the content."""

    kind: ExternalKind
    name: str
    data: bytes

    def __repr__(self) -> str:
        return f"ContentRequest(kind={self.kind!r}, name={self.name!r}, data=<{len(self.data)} bytes>)"


class RemoveRequest(Message, frozen=True, kw_only=True):
    """Request to remove an unused network, config or secret."""

    kind: ExternalKind
    name: str
    override: bool = False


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


LogLines = LogLineView | tuple[LogLineView, ...]
"""One log line or a batch. Older daemons always send single lines."""


class LogsRequest(Message, frozen=True, kw_only=True):
    """Request for the logs of a service, stack or task, merged across nodes. `tail` is per task, and -1 means all lines. With
    `blocks`, each message is a list of lines instead of one line. With `by_id`, lines identify tasks and nodes by ID.

    Tasks that were removed are included, unless `skip_removed` or `by_id` is set. `grep` is a regular expression in RE2 syntax.
    Send `grep` and `until_ns` with `SEARCH_LOGS`, because older managers would ignore them in `LOGS`.
    """

    name: str
    follow: bool = False
    tail: int = -1
    since_ns: int = 0
    blocks: bool = False
    by_id: bool = False
    until_ns: int = 0
    grep: str = ""
    skip_removed: bool = False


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
UPDATE_CLUSTER = Unary("Control.UpdateCluster", ClusterRequest, ClusterView)
NETWORKS = Unary("Control.Networks", Empty, Networks, needs=VIEWER, scope=FILTERED)
NETWORK_NODES = Unary("Control.NetworkNodes", NameRequest, NetworkNodes, needs=VIEWER)
NETWORK_KEYS = Unary("Control.NetworkKeys", Empty, NetworkKeysView, needs=VIEWER)
RENEW_NETWORK_KEYS = Unary("Control.RenewNetworkKeys", Empty, NetworkKeysView)
VOLUMES = Unary("Control.Volumes", Empty, Volumes, needs=VIEWER, scope=FILTERED)
RELEASE_VOLUME = Unary("Control.ReleaseVolume", ReleaseVolumeRequest, Empty, needs=DEPLOYER, scope=NAMED_VOLUME)
REMOVE_VOLUME = Unary("Control.RemoveVolume", RemoveVolumeRequest, Empty, needs=DEPLOYER, scope=NAMED_VOLUME)
CONFIGS = Unary("Control.Configs", Empty, Configs, needs=VIEWER, scope=FILTERED)
SECRETS = Unary("Control.Secrets", Empty, Secrets, needs=VIEWER, scope=FILTERED)
INSPECT_CONFIG = Unary("Control.InspectConfig", NameRequest, ConfigDetail, needs=VIEWER, scope=NAMED_CONFIG)
CREATE_NETWORK = Unary("Control.CreateNetwork", NetworkRequest, NetworkView, needs=DEPLOYER, scope=CHECKED_ON_ADMISSION)
CREATE_CONFIG = Unary("Control.CreateConfig", FileRequest, ConfigView, needs=DEPLOYER, scope=CHECKED_ON_ADMISSION)
CREATE_SECRET = Unary("Control.CreateSecret", FileRequest, SecretView, needs=DEPLOYER, scope=CHECKED_ON_ADMISSION)
UPDATE_CONTENT = Unary("Control.UpdateContent", ContentRequest, Services, needs=DEPLOYER, scope=OBJECT_USERS)
FILE_KEYS = Unary("Control.FileKeys", Empty, FileKeys, needs=VIEWER, scope=PUBLIC)
ADD_FILE_KEY = Unary("Control.AddFileKey", AddFileKeyRequest, FileKeys)
OPEN_FILE_KEY = Unary("Control.OpenFileKey", OpenFileKeyRequest, OpenedFileKey)
REMOVE_OBJECT = Unary("Control.RemoveObject", RemoveRequest, Empty, needs=DEPLOYER, scope=NAMED_OBJECT)
LOGS: Streaming[LogsRequest, LogLines] = Streaming(
    "Control.Logs", LogsRequest, cast(Any, LogLines), needs=VIEWER, scope=CHECKED_BY_HANDLER
)
SEARCH_LOGS: Streaming[LogsRequest, LogLines] = Streaming(
    "Control.SearchLogs", LogsRequest, cast(Any, LogLines), needs=VIEWER, scope=CHECKED_BY_HANDLER
)
DOWN = Streaming("Control.Down", DownRequest, DownProgress, local=True)

METHODS = (
    *methods_in(globals()),
    *SOURCE_METHODS,
    *REVISION_METHODS,
    *RELEASE_METHODS,
    *PLAN_METHODS,
    *ACTION_METHODS,
    *CLUSTER_FILE_METHODS,
    *ENVIRONMENT_KEY_METHODS,
    *COMMIT_METHODS,
    *BUILD_METHODS,
    *REGISTRY_METHODS,
    *INGRESS_METHODS,
    *PUSHED_IMAGE_METHODS,
    *DOCKER_METHODS,
    *EXEC_METHODS,
    *RUN_METHODS,
    *WHY_METHODS,
    *URL_METHODS,
    *BUILDER_METHODS,
    *BUILD_LOG_METHODS,
    *STATS_METHODS,
    *DASHBOARD_METHODS,
    *SIGN_IN_METHODS,
    *BACKUP_METHODS,
    *RESTORE_METHODS,
    *SWARM_METHODS,
)
