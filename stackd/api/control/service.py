"""The Control service, `stackd.v1.Control`: stacks, services and what belongs to them. Its calls, with their request and
response records."""

from __future__ import annotations

from typing import Any, cast

import msgspec

from stackd.api.control.backups import BACKUP_METHODS
from stackd.api.control.dashboard import PICTURE_METHODS
from stackd.api.control.docker_api import DOCKER_METHODS
from stackd.api.control.exec import EXEC_METHODS
from stackd.api.control.images import PUSHING_METHODS
from stackd.api.control.ingress import NAME_METHODS
from stackd.api.control.registries import REGISTRY_METHODS
from stackd.api.control.revisions import REVISION_METHODS, RevisionView
from stackd.api.control.sources import SOURCE_METHODS
from stackd.api.control.swarm_migration import SWARM_METHODS
from stackd.api.control.why import WHY_METHODS
from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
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
)
from stackd.engine.state.values import UserRole, VolumeHome
from stackd.spec.places import Place
from stackd.spec.stack import ExternalKind, NetworkSpec, StackSpec


class ApplyRequest(Message, frozen=True, kw_only=True):
    """Deploy these stacks. `files` names the file each stack came from, in the same order. `base_version`: refuse if the
    state has moved since the plan that was shown (0: don't care). `places` are where the files say things. `reverts`: if it
    fails, go back to what had converged before. `alone`: make new stacks of one service each, which is called as its stack.
    `as_written`: no registry is asked what tags stand for. `homes`: where their data is already."""

    stacks: tuple[StackSpec, ...]
    files: tuple[str, ...]
    adopt: bool = False
    override: bool = False
    base_version: int = 0
    places: tuple[Place, ...] = ()
    reverts: bool = False
    alone: bool = False
    as_written: bool = False
    homes: tuple[VolumeHome, ...] = ()


class ApplyResponse(Message, frozen=True, kw_only=True):
    """`submissions` are the `spec_version` of each of `services` as deployed: a later one is another change."""

    revision: str
    changed: bool
    services: tuple[str, ...]
    submissions: tuple[int, ...] = ()


class PlanRequest(Message, frozen=True, kw_only=True):
    """`brief`: only what changes is asked for, not how it would go; an older manager tells both."""

    stacks: tuple[StackSpec, ...]
    files: tuple[str, ...]
    adopt: bool = False
    override: bool = False
    brief: bool = False


class SyncRequest(Message, frozen=True, kw_only=True):
    """Look at a source now ("" is all). `approve_prune` lets held-back removals go ahead, `adopt` lets it take over stacks that
    belong to somebody else. `only_news`: if nothing has changed there, changes by hand stay."""

    source: str = ""
    approve_prune: bool = False
    adopt: bool = False
    only_news: bool = False


class EventsRequest(Message, frozen=True, kw_only=True):
    """Events after `after` (0: the last `limit`), then with `follow` those to come. `audit`: only what somebody did."""

    after: int = 0
    limit: int = 100
    follow: bool = False
    stack: str = ""
    audit: bool = False


class HistoryRequest(Message, frozen=True, kw_only=True):
    """The latest `limit` revisions (0: all on record), of one `source` or, with "", of all. `passed`: also the commits of which
    nothing was deployed; those that a newer one has overtaken follow it and don't count."""

    source: str = ""
    limit: int = 0
    passed: bool = False


class Revisions(Message, frozen=True, kw_only=True):
    """The latest first."""

    items: tuple[RevisionView, ...]


class ListRequest(Message, frozen=True, kw_only=True):
    """`stack`, `service` and, for tasks, `node` (name or id) narrow the list ("" is all); `history` includes tasks that are
    over. `names`, unless empty: only these services, as far as they exist. An older manager doesn't know it, and lists all."""

    stack: str = ""
    service: str = ""
    history: bool = True
    node: str = ""
    names: tuple[str, ...] = ()


class Stacks(Message, frozen=True, kw_only=True):
    items: tuple[StackView, ...]


class Services(Message, frozen=True, kw_only=True):
    """`index` is the state's version: what `Watch` sends again when it has moved."""

    items: tuple[ServiceView, ...]
    index: int = 0


class Tasks(Message, frozen=True, kw_only=True):
    items: tuple[TaskView, ...]


class Nodes(Message, frozen=True, kw_only=True):
    items: tuple[NodeView, ...]


class ClusterRequest(Message, frozen=True, kw_only=True):
    """Change the cluster's settings; None leaves one as it is. `address_pools` (CIDR, IPv4) and the mask length `subnet_bits`
    count for networks that get their subnets from now on. `allow` is added to what stack files may ask of hosts, after
    `disallow` was taken away: absolute paths, or "host" for everything. With `acme_email` ("": none any more) certificates of
    public names come from the authority at `acme_directory` ("" is the usual one); `acme_roots` (PEM) are trusted for it. By
    `acme_challenge` it sees that names are ours; for dns-01 the program `acme_hook` on the managers changes DNS, "" for none.
    `backup_to` is the target for the state itself, "" for none. `docker_settings` are for Docker's clients alone."""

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


class Networks(Message, frozen=True, kw_only=True):
    items: tuple[NetworkView, ...]


class NetworkNodes(Message, frozen=True, kw_only=True):
    items: tuple[NetworkNodeView, ...]


class Volumes(Message, frozen=True, kw_only=True):
    items: tuple[VolumeView, ...]


class ReleaseVolumeRequest(Message, frozen=True, kw_only=True):
    """Let the services that use a volume start without their data, or with what lies on the node `to` (name or id)."""

    name: str
    to: str = ""


class RemoveVolumeRequest(Message, frozen=True, kw_only=True):
    """Delete the copy of a volume on a node (name or id; "" if there is only one copy)."""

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
    """The keys that open encrypted files of sources. New files are encrypted for the first."""

    items: tuple[FileKeyView, ...]


class AddFileKeyRequest(Message, frozen=True, kw_only=True):
    """Have one more key: this private key of age, or a new one (""). `only_first`: unless there is one already."""

    identity: str = ""
    only_first: bool = False

    def __repr__(self) -> str:
        return f"AddFileKeyRequest(only_first={self.only_first})"


class OpenFileKeyRequest(Message, frozen=True, kw_only=True):
    """Open the key of an encrypted file, given as it stands in there, encrypted for each of its recipients."""

    messages: tuple[str, ...]


class OpenedFileKey(Message, frozen=True, kw_only=True):
    """The key of one file. Its repr doesn't show it."""

    key: bytes

    def __repr__(self) -> str:
        return "OpenedFileKey()"


class NetworkRequest(Message, frozen=True, kw_only=True):
    """Make a network."""

    spec: NetworkSpec


class FileRequest(Message, frozen=True, kw_only=True):
    """Make a config or secret with this content. Its repr never shows it."""

    name: str
    data: bytes
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    template: str = ""
    stack: str = ""

    def __repr__(self) -> str:
        return f"FileRequest(name={self.name!r}, data=<{len(self.data)} bytes>)"


class ContentRequest(Message, frozen=True, kw_only=True):
    """Give a config or secret another content. Its repr never shows it."""

    kind: ExternalKind
    name: str
    data: bytes

    def __repr__(self) -> str:
        return f"ContentRequest(kind={self.kind!r}, name={self.name!r}, data=<{len(self.data)} bytes>)"


class RemoveRequest(Message, frozen=True, kw_only=True):
    """Remove a network, config or secret that nothing uses."""

    kind: ExternalKind
    name: str
    override: bool = False


class NameRequest(Message, frozen=True, kw_only=True):
    name: str
    override: bool = False


class PauseRequest(Message, frozen=True, kw_only=True):
    """Stop the rollout of a service, or `resume` it."""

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
    """Imperative change of one service. None leaves a setting as it is; `force` replaces tasks even without a change.
    `as_written`: no registry is asked what the image's tag stands for."""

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
"""Older daemons send one line at a time, whatever they are asked for."""


class LogsRequest(Message, frozen=True, kw_only=True):
    """Lines of a service's or one task's log, merged over nodes. `tail` is per task, -1 everything. With `blocks` each message
    is a list of lines, else one line. `by_id`: they name tasks and nodes by their ids."""

    name: str
    follow: bool = False
    tail: int = -1
    since_ns: int = 0
    blocks: bool = False
    by_id: bool = False


class DownRequest(Message, frozen=True, kw_only=True):
    """Stop the daemon. `remove` also removes every task (and the stacks) from this single-node cluster first."""

    remove: bool = True


class DownProgress(Message, frozen=True, kw_only=True):
    remaining: int
    message: str = ""
    done: bool = False


class VersionResponse(Message, frozen=True, kw_only=True):
    """The daemon that is asked, whoever leads."""

    version: str
    data_dir: str
    pid: int
    node_id: str = ""


VIEWER, DEPLOYER = UserRole.VIEWER, UserRole.DEPLOYER

VERSION = Unary("Control.Version", Empty, VersionResponse, local=True, needs=VIEWER)
WHO = Unary("Control.Who", Empty, CallerView, needs=VIEWER)
STATUS = Unary("Control.Status", Empty, StatusView, needs=VIEWER)
APPLY = Unary("Control.Apply", ApplyRequest, ApplyResponse, needs=DEPLOYER)
PLAN = Unary("Control.Plan", PlanRequest, PlanView, needs=VIEWER)
SYNC = Unary("Control.Sync", SyncRequest, StatusView, needs=DEPLOYER)
EVENTS = Streaming("Control.Events", EventsRequest, EventView, needs=VIEWER)
HISTORY = Unary("Control.History", HistoryRequest, Revisions, needs=VIEWER)
STACKS = Unary("Control.Stacks", Empty, Stacks, needs=VIEWER)
SERVICES = Unary("Control.Services", ListRequest, Services, needs=VIEWER)
WATCH = Streaming("Control.Watch", ListRequest, Services, needs=VIEWER)
TASKS = Unary("Control.Tasks", ListRequest, Tasks, needs=VIEWER)
INSPECT = Unary("Control.Inspect", NameRequest, ServiceDetail, needs=VIEWER)
SCALE = Unary("Control.Scale", ScaleRequest, ServiceView, needs=DEPLOYER)
UPDATE = Unary("Control.Update", UpdateRequest, ServiceView, needs=DEPLOYER)
PAUSE = Unary("Control.Pause", PauseRequest, ServiceView, needs=DEPLOYER)
ROLLBACK = Unary("Control.Rollback", NameRequest, ServiceView, needs=DEPLOYER)
REMOVE_SERVICE = Unary("Control.RemoveService", NameRequest, Empty, needs=DEPLOYER)
REMOVE_STACK = Unary("Control.RemoveStack", NameRequest, Empty, needs=DEPLOYER)
NODES = Unary("Control.Nodes", Empty, Nodes, needs=VIEWER)
UPDATE_CLUSTER = Unary("Control.UpdateCluster", ClusterRequest, ClusterView)
NETWORKS = Unary("Control.Networks", Empty, Networks, needs=VIEWER)
NETWORK_NODES = Unary("Control.NetworkNodes", NameRequest, NetworkNodes, needs=VIEWER)
NETWORK_KEYS = Unary("Control.NetworkKeys", Empty, NetworkKeysView, needs=VIEWER)
RENEW_NETWORK_KEYS = Unary("Control.RenewNetworkKeys", Empty, NetworkKeysView)
VOLUMES = Unary("Control.Volumes", Empty, Volumes, needs=VIEWER)
RELEASE_VOLUME = Unary("Control.ReleaseVolume", ReleaseVolumeRequest, Empty, needs=DEPLOYER)
REMOVE_VOLUME = Unary("Control.RemoveVolume", RemoveVolumeRequest, Empty, needs=DEPLOYER)
CONFIGS = Unary("Control.Configs", Empty, Configs, needs=VIEWER)
SECRETS = Unary("Control.Secrets", Empty, Secrets, needs=VIEWER)
INSPECT_CONFIG = Unary("Control.InspectConfig", NameRequest, ConfigDetail, needs=VIEWER)
CREATE_NETWORK = Unary("Control.CreateNetwork", NetworkRequest, NetworkView, needs=DEPLOYER)
CREATE_CONFIG = Unary("Control.CreateConfig", FileRequest, ConfigView, needs=DEPLOYER)
CREATE_SECRET = Unary("Control.CreateSecret", FileRequest, SecretView, needs=DEPLOYER)
UPDATE_CONTENT = Unary("Control.UpdateContent", ContentRequest, Services, needs=DEPLOYER)
FILE_KEYS = Unary("Control.FileKeys", Empty, FileKeys, needs=VIEWER)
ADD_FILE_KEY = Unary("Control.AddFileKey", AddFileKeyRequest, FileKeys)
OPEN_FILE_KEY = Unary("Control.OpenFileKey", OpenFileKeyRequest, OpenedFileKey)
REMOVE_OBJECT = Unary("Control.RemoveObject", RemoveRequest, Empty, needs=DEPLOYER)
LOGS: Streaming[LogsRequest, LogLines] = Streaming("Control.Logs", LogsRequest, cast(Any, LogLines), needs=VIEWER)
DOWN = Streaming("Control.Down", DownRequest, DownProgress, local=True)

METHODS = (
    *methods_in(globals()),
    *SOURCE_METHODS,
    *REVISION_METHODS,
    *REGISTRY_METHODS,
    *NAME_METHODS,
    *PUSHING_METHODS,
    *DOCKER_METHODS,
    *EXEC_METHODS,
    *WHY_METHODS,
    *PICTURE_METHODS,
    *BACKUP_METHODS,
    *SWARM_METHODS,
)
