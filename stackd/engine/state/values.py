"""Enums and nested value types used in the stored records.

These types have no key or table of their own. The rules for the rows in `model` and `status` apply: they are frozen and encoded
as arrays, so new fields must come last and have a default.
"""

from __future__ import annotations

import enum
from typing import Annotated, ClassVar

from stackd.base.ids import NetworkId, NodeId, SpecDigest, TaskId
from stackd.base.levels import members_since, since
from stackd.base.records import Pairs, Record
from stackd.base.time import Instant
from stackd.engine.state.disks import DiskUsage
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.tag_lookups import TAG_LOOKUPS_LEVEL
from stackd.spec.stack import ROUTES_LEVEL, KeyEffect, Resources, ServiceSettings

BACKUPS_LEVEL = 5
"""Cluster feature level (the set of features that all managers support) from which volume backups are available."""


class PrincipalKind(enum.StrEnum):
    LOCAL_USER = "local-user"
    CERTIFICATE = "certificate"
    NODE = "node"
    SOURCE = "source"
    SYSTEM = "system"


class Principal(Record):
    """The identity that performed an action: a user, a node, a GitOps source or stackd itself."""

    kind: PrincipalKind
    name: str

    def __str__(self) -> str:
        return f"{self.kind}:{self.name}"


SYSTEM = Principal(kind=PrincipalKind.SYSTEM, name="stackd")


class VolumeLocation(Record):
    """The node that already stored a replica's volume data before the service was deployed to the cluster."""

    volume: str
    service: str
    slot: int
    node_id: NodeId


class Role(enum.StrEnum):
    MANAGER = "manager"
    WORKER = "worker"


class Availability(enum.StrEnum):
    ACTIVE = "active"
    PAUSE = "pause"
    DRAIN = "drain"


class NodeState(enum.StrEnum):
    UNKNOWN = "unknown"
    DOWN = "down"
    READY = "ready"
    DISCONNECTED = "disconnected"


class NodeWarning(Record):
    """A warning about a node that still runs tasks but lacks a feature or has a fault, such as published ports that go through
    a userspace proxy.

    `effect` is a clause about the node that says what is lost, and `hint` says how to remove the `cause`. `is_outage` is True
    if traffic is lost.
    """

    code: str
    effect: str
    cause: str
    hint: str = ""
    is_outage: bool = False


class PathReport(Record):
    """The result of a node's connectivity probes for one kind of traffic between nodes, such as "overlay" (`net.probes`).

    It exists once the node has been sending those probes for a while. `silent` are the addresses of the nodes from which no
    probes arrive.
    """

    path: str
    silent: tuple[str, ...] = ()


class NodeDescription(Record):
    """An agent's description of its host.

    `executors` lists the ways in which it can run tasks, such as with Docker or as plain processes, best first. `features`
    holds flags for the scheduler's filters, such as "ports-map" (published ports may differ from target ports). `firewall` and
    `firewall_chain` name the host's firewall (`net.firewall.commands`).
    """

    hostname: str
    os: str = ""
    arch: str = ""
    resources: Resources = Resources()
    executors: tuple[str, ...] = ()
    engine_version: str = ""
    engine_labels: Pairs = ()
    features: tuple[str, ...] = ()
    disks: Annotated[tuple[DiskUsage, ...], since(6)] = ()
    warnings: Annotated[tuple[NodeWarning, ...], since(6)] = ()
    paths: Annotated[tuple[PathReport, ...], since(6)] = ()
    firewall: Annotated[str, since(6)] = ""
    firewall_chain: Annotated[str, since(6)] = ""
    data_path_address: Annotated[str, since(6)] = ""
    boot: Annotated[str, since(7)] = ""
    """The kernel's boot ID, which tells apart two machines that have copies of one disk."""


class NodeCondition(Record):
    """A condition that prevents a node from running tasks although its agent is connected, such as an unresponsive dockerd.

    `reason` is a clause that describes it. If `unattended` is set, the running tasks are unsupervised too; otherwise only new
    tasks are affected. `lasting` means that it has persisted long enough for other nodes to take over.
    """

    reason: str
    unattended: bool = False
    lasting: bool = False


HOST_SHUTDOWN = NodeCondition(reason="the host is shutting down", unattended=True, lasting=True)
"""The condition that a node reports while it stops its tasks for a shutdown or reboot. Other nodes take over at once."""


class NodeCertificate(Record):
    """Summary of a node's certificate: its role, its issuer (see `CertificateAuthority`) and its expiry time."""

    role: Role
    issuer: str
    until: Instant


class ManagerStatus(Record):
    """The Raft membership status of a manager. `address` is where nodes connect, or "" if it accepts no connections.

    `reachable` is True if the leader can reach it.
    """

    address: str = ""
    voter: bool = True
    reachable: bool = True
    leader: bool = False


class Owner(Record):
    """The owner of a stack: the GitOps `source` that deploys it, or "" if the stack was deployed manually."""

    source: str = ""
    file: str = ""


class PreviousSpec(Record):
    """The spec and settings of a service before its last change, kept for a rollback."""

    spec: SpecDigest
    settings: ServiceSettings
    spec_version: int
    allowed: Annotated[tuple[str, ...], since(2)] = EVERYTHING
    docker_spelling: Annotated[bytes, since(6)] = b""
    is_unproven: Annotated[bool, since(7)] = False
    """True if this version was replaced before it had worked."""


class NextVersion(Record):
    """A submitted service update that is queued until the services in its `depends_on` are ready, or a job's running
    attempts have ended. `at` is its submission time. With `skips_run`, a job takes the version without running it.
    """

    spec: SpecDigest
    settings: ServiceSettings
    spec_version: int
    at: Instant
    allowed: tuple[str, ...] = EVERYTHING
    skips_run: Annotated[bool, since(7)] = False


class Change(Record):
    """One change made by a deployment: to a whole service, or to the stack file `key`, from `before` to `after`.

    `file` and `line` locate the new value, if known. The values of lists are omitted, because the environment and command often
    contain secrets.
    """

    service: str
    action: ChangeAction
    key: str = ""
    before: str = ""
    after: str = ""
    file: str = ""
    line: int = 0


class StartGate(Record):
    """The conditions for starting a task held at READY: the time `not_before`, and the task `after` having stopped.

    This is SwarmKit's delayed start as stored data (semantics 9). `give_up_at` is unused and kept for compatibility with the
    first release.
    """

    not_before: Instant
    after: TaskId = TaskId("")
    give_up_at: Instant = Instant(0)


class Attachment(Record):
    """The addresses of a task or service on one network, in CIDR notation such as "10.0.16.5/20", or "" for none.

    `network` is an ID rather than a name, because a network can be recreated under the same name while old tasks are still
    stopping.
    """

    network: NetworkId
    v4: str = ""
    v6: str = ""


class RolloutState(enum.StrEnum):
    """SwarmKit's update states (semantics 8.3)."""

    UPDATING = "updating"
    PAUSED = "paused"
    COMPLETED = "completed"
    ROLLBACK_STARTED = "rollback_started"
    ROLLBACK_PAUSED = "rollback_paused"
    ROLLBACK_COMPLETED = "rollback_completed"


ACTIVE = frozenset({RolloutState.UPDATING, RolloutState.ROLLBACK_STARTED})
PAUSED = frozenset({RolloutState.PAUSED, RolloutState.ROLLBACK_PAUSED})


class SourceKind(enum.StrEnum):
    DIRECTORY = "directory"
    GIT = "git"


class SealedCredentials(Record):
    """Git repository credentials, encrypted with the cluster key. `parts` names the kinds of credentials included."""

    sealed: bytes
    parts: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"SealedCredentials({', '.join(self.parts)})"


class Suspension(Record):
    """The suspension of syncing from a GitOps source. If `until` is 0, it lasts until the source is resumed."""

    at: Instant
    principal: Principal
    reason: str = ""
    until: Instant = Instant(0)


class Approval(Record):
    """The approval of a git source's commit. With `at_once`, the commit is deployed even outside the deployment windows. With
    `is_chosen`, it is promoted before any newer commit.
    """

    commit: str
    at: Instant
    principal: Principal
    at_once: Annotated[bool, since(4)] = False
    is_chosen: Annotated[bool, since(7)] = False


class WaitReason(enum.StrEnum):
    APPROVAL = "approval"
    WINDOW = "window"
    IMAGE = "image"
    PROMOTION = "promotion"


members_since(TAG_LOOKUPS_LEVEL, WaitReason.IMAGE)
members_since(8, WaitReason.PROMOTION)


class TrialState(enum.StrEnum):
    """The reasons why a stack isn't promoted yet, worst first. With LINKED, a stack that goes with it waits at another gate."""

    HOTFIX = "hotfix"
    FAILED = "failed"
    INCOMPLETE = "incomplete"
    UNHEALTHY = "unhealthy"
    ROLLING = "rolling"
    HEALTHY = "healthy"
    LINKED = "linked"


_AwaitedImage = Annotated[str, since(TAG_LOOKUPS_LEVEL)]  # inside `Wait`, its field hides `since`


class Wait(Record):
    """A change from a GitOps source that waits for an approval, a deployment window or an `image`. It concerns one `stack`, or
    all if that is "".

    `until` is when its deployment window opens (0 if unknown), or when the wait for the image ends.
    """

    needs_level: ClassVar[int] = 4

    stack: str
    reason: WaitReason
    until: Instant = Instant(0)
    since: Instant = Instant(0)
    image: _AwaitedImage = ""
    definition: Annotated[str, since(8)] = ""
    """The digest of the stack's waiting definition, or "" if the whole commit waits."""
    is_approved: Annotated[bool, since(8)] = False
    commit: Annotated[str, since(8)] = ""
    """The commit that brought `definition`."""
    trial: Annotated[TrialState | None, since(8)] = None
    why: Annotated[str, since(8)] = ""
    """With `trial`, what keeps the stack from being promoted."""

    @property
    def awaited(self) -> str:
        """Return the words that complete "is waiting for"."""
        if self.reason is WaitReason.PROMOTION:
            return f"its promotion ({self.why})"
        return {WaitReason.APPROVAL: "approval", WaitReason.WINDOW: "its deployment window"}.get(
            self.reason, f"the image {self.image}"
        )


class Hold(Record):
    """A pause in syncing a git source after a revert: `commit` is not deployed again, but any later commit is."""

    commit: str
    at: Instant
    principal: Principal


class Recipients(Record):
    """The notification targets for a stack, as names of secrets that hold their URLs. `stack` is "" for the default targets."""

    needs_level: ClassVar[int] = 4

    stack: str
    secrets: tuple[str, ...]


class NotificationSettings(Record):
    """The notification settings of a GitOps source.

    `forge` is the type of git host for commit statuses: None disables them, and "" detects it from the host name. `token` names
    a secret, or is "" to use the source's own credentials. `api` is the root URL of the forge's API, or "" for the default.
    `pull_requests` is how pull requests get their plan: "comment", "status", or "" for not at all.
    """

    needs_level: ClassVar[int] = 4

    recipients: tuple[Recipients, ...] = ()
    forge: str | None = None
    token: str = ""
    api: Annotated[str, since(6)] = ""
    pull_requests: Annotated[str, since(6)] = ""


class SentNotification(Record):
    """A record of a notification or commit status that was sent for a GitOps source, kept so that it is not sent again.
    `is_over` is True if a follow-up that the problem is resolved was sent too. `what`, `stack` and `source` are the
    problem's summary and owners, which that follow-up needs.
    """

    needs_level: ClassVar[int] = 4

    key: str
    subject: str
    at: Instant
    is_over: bool = False
    what: Annotated[str, since(6)] = ""
    stack: Annotated[str, since(6)] = ""
    source: Annotated[str, since(6)] = ""


class ApprovedContent(Record):
    """The `digest` of the stacks, settings and cluster file that were last approved and deployed, most recently as `commit`."""

    digest: str
    commit: str


class SkippedFile(Record):
    """A file in a git source that was not deployed, with the reason. `stack` is set if it is a stack file with an error, and is
    empty for other kinds of files. `digest` changes when that stack is edited.
    """

    path: str
    reason: str
    stack: str = ""
    digest: Annotated[str, since(8)] = ""


class SkippedCommit(Record):
    """A commit of a git source that was not deployed: it was rejected (`error`), superseded (`newer`), or is still waiting."""

    needs_level: ClassVar[int] = 5

    commit: str
    author: str = ""
    subject: str = ""
    error: str = ""
    newer: str = ""
    at: Instant = Instant(0)


class FailureEvidence(Record):
    """The status and last log lines of a failed task. `message` includes health check output and out-of-memory kills."""

    needs_level: ClassVar[int] = 4

    task: str
    node: NodeId
    at: Instant
    message: str = ""
    exit_code: int | None = None
    last_lines: tuple[str, ...] = ()


class ChangeAction(enum.StrEnum):
    CREATE = "create"
    UPDATE = "update"
    REMOVE = "remove"


class RevisionState(enum.StrEnum):
    PENDING = "pending"
    AWAITING_APPROVAL = "awaiting_approval"
    ROLLING = "rolling"
    CONVERGED = "converged"
    FAILED = "failed"
    ROLLED_BACK = "rolled_back"
    SUPERSEDED = "superseded"
    QUARANTINED = "quarantined"


class RootRotation(Record):
    """The new root CA during a rotation. `crossed_pem` is the new root certificate cross-signed by the old root."""

    root_pem: bytes
    sealed_key: bytes
    crossed_pem: bytes
    issuer: str
    started_at: Instant


class FileKey(Record):
    """An `age` key pair for encrypted files in GitOps sources. The private key is encrypted with the cluster key."""

    needs_level: ClassVar[int] = 3

    recipient: str
    sealed: bytes
    created_at: Instant


class SealedLogin(Record):
    """Image registry credentials, encrypted with the cluster key. `parts` names the kinds of credentials included."""

    needs_level: ClassVar[int] = 4

    registry: str
    sealed: bytes
    created_at: Instant
    user: str = ""
    parts: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"SealedLogin({self.registry}: {', '.join(self.parts)})"


class BackupTarget(Record):
    """A destination for volume backups. `sealed` holds its credentials, encrypted with the cluster key, and `parts` names
    them.
    """

    needs_level: ClassVar[int] = BACKUPS_LEVEL

    name: str
    location: str
    sealed: bytes
    created_at: Instant
    parts: tuple[str, ...] = ()
    restored: Annotated[tuple[str, ...], since(6)] = ()
    """The IDs of the snapshots that were restored from it, oldest first. No retention policy deletes them."""

    def __repr__(self) -> str:
        return f"BackupTarget({self.name}: {self.location})"


class PauseReason(enum.StrEnum):
    RESTORING = "restoring"
    RESTORED = "restored"
    RELEASED = "released"
    FOREIGN = "foreign"


members_since(7, PauseReason.FOREIGN)


class BackupPause(Record):
    """The record that a volume's scheduled backups are paused until a user resumes them, for example after a restore (see
    `backup_pauses`).
    """

    needs_level: ClassVar[int] = 6

    volume: str
    reason: PauseReason
    at: Instant


class IngressSettings(Record):
    """The settings of the ingress proxies.

    - `trusted_proxies`: the networks whose X-Forwarded-* headers are trusted.
    - `header_limit`: the largest size of a request's or response's headers, in bytes.
    - `middlewares`: definitions that every route may name, in the form of Traefik labels.
    - `default_rule`: the template of the rule for Traefik routers that have none.
    """

    trusted_proxies: tuple[str, ...] = ()
    access_log: bool = False
    header_limit: int = 56 * 1024
    middlewares: Pairs = ()
    default_rule: Annotated[str, since(7)] = ""


class Acme(Record):
    """The ACME settings: the server's directory URL and the cluster's account key, sealed with the cluster key.

    An empty `email` disables ACME. `roots` holds PEM certificates that are trusted in addition to the system's. `challenge` is
    the challenge type, or "" for http-01. `hook` is a program on the managers that updates DNS for dns-01, or "".
    `eab_key_id` and `sealed_eab_key` are the credentials for external account binding, if the CA requires it.
    """

    needs_level: ClassVar[int] = ROUTES_LEVEL

    email: str
    directory: str = ""
    sealed_key: bytes = b""
    roots: bytes = b""
    challenge: str = ""
    hook: str = ""
    eab_key_id: Annotated[str, since(6)] = ""
    sealed_eab_key: Annotated[bytes, since(6)] = b""
    dns_provider: Annotated[str, since(7)] = ""
    dns_secret: Annotated[str, since(7)] = ""
    """The secret with the options of `dns_provider`, which takes the place of `hook`."""

    def __repr__(self) -> str:
        return f"Acme({self.directory})"


class PushedImage(Record):
    """An image that a user pushed directly to the cluster's managers instead of a registry.

    `content` identifies the stored image archive, and `ids` are its image IDs per platform. `renamed` is True if the archive
    does not contain this name. `stacks` is set if a user who is restricted to some stacks pushed it, and has the patterns of
    the stacks that may run it.
    """

    needs_level: ClassVar[int] = 4

    name: str
    content: str
    size_bytes: int
    pushed_at: Instant
    ids: tuple[str, ...] = ()
    renamed: bool = False
    stacks: Annotated[tuple[str, ...], since(6)] = ()


class UserRole(enum.StrEnum):
    """The role of a remote user. Each role includes the permissions of the roles before it."""

    VIEWER = "viewer"
    DEPLOYER = "deployer"
    ADMIN = "admin"

    def allows(self, needed: UserRole) -> bool:
        order = tuple(UserRole)
        return order.index(self) >= order.index(needed)

    def within(self, other: UserRole) -> UserRole:
        """Return the less privileged of the two roles."""
        return self if other.allows(self) else other


class IgnoredKey(Record):
    """A key in a stack file that is not in effect for the deployed `service` (see `spec.stack.ComposeKey`)."""

    service: str
    name: str
    value: str
    effect: KeyEffect
    reason: str = ""


class StackKeys(Record):
    """Facts of a stack's file beside its definition: the keys that stay ignored, and the volumes marked `external`."""

    stack: str
    ignored: tuple[IgnoredKey, ...] = ()
    external_volumes: Annotated[tuple[str, ...], since(8)] = ()
