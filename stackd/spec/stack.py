"""The typed, resolved form of a stack file, which all later layers use.

A `TaskSpec` holds exactly the settings whose change replaces tasks. `ServiceSpec` adds those that change in place (replicas,
update settings, service labels). SwarmKit makes the same split (semantics 8.2). Specs are compared by digest
(`spec/digest.py`), never field by field.
"""

from __future__ import annotations

import enum
from typing import Annotated, ClassVar

from stackd.base.ids import BlobDigest
from stackd.base.levels import members_since, since
from stackd.base.records import Pairs, Record
from stackd.base.time import MINUTE, SECOND, Duration
from stackd.spec.block_io import BlockIo
from stackd.spec.canary import CanarySettings
from stackd.spec.rehearsal import RehearsalSettings
from stackd.spec.run import RunSettings

REPLICAS_MAX = 100_000
"""Maximum number of replicas of a service. It keeps a typo from exhausting memory. Swarm has no such limit."""


ROUTES_LEVEL = 5
"""The cluster feature level (a version that gates new features) that introduced HTTP routes."""

ROUTE_RULES_LEVEL = 6
"""The cluster feature level that introduced rules on HTTP routes, and the settings of the ingress proxy."""

TLS_AUTO, TLS_OFF = "auto", "off"
"""Values of a route's `tls`: the cluster obtains the certificate automatically, or the route has no HTTPS."""


class PublishMode(enum.StrEnum):
    INGRESS = "ingress"
    HOST = "host"


EVERY_IPV4 = "0.0.0.0"


class Port(Record):
    """One published port.

    With `published` 0, the container runtime picks a port for each task. With `host_ip` "", it also picks the addresses: all of
    the host's, or its configured default. EVERY_IPV4 overrides that default.
    """

    target: int
    published: int = 0
    protocol: str = "tcp"
    mode: PublishMode = PublishMode.INGRESS
    host_ip: str = ""


class MountType(enum.StrEnum):
    BIND = "bind"
    VOLUME = "volume"
    TMPFS = "tmpfs"
    NPIPE = "npipe"
    CLUSTER = "cluster"
    IMAGE = "image"


class Mount(Record):
    """A mount of a task.

    - `source`: a host path (bind, npipe), a volume name (volume, cluster; "" is an anonymous volume), an image, or "" (tmpfs).
    - `propagation`: "" or a kernel propagation mode such as `rprivate` or `rshared`.
    - `subpath`: a directory inside the volume.
    - `tmpfs_mode`: the permission bits of a tmpfs (0 is the runtime's default).
    - `create_host_path`: create the source of a bind mount if it is missing.
    - `content`: the digest of packed files that the node fetches from the managers and mounts read-only (`stackd.content`).
      `size_bytes` is then their size, and `source` is only the path from the stack file.
    - `tmpfs_options`: mount options of a tmpfs other than its size and mode, such as `exec` or `uid=1000`.
    - `seeded_from`: for a volume that replaces a writable directory of a git repository, that directory. `content`, if any, is
      then copied into the new volume.
    """

    type: MountType
    target: str
    source: str = ""
    read_only: bool = False
    no_copy: bool = False
    size_bytes: int = 0
    driver: str = ""
    driver_options: Pairs = ()
    labels: Pairs = ()
    propagation: str = ""
    consistency: str = ""
    subpath: str = ""
    tmpfs_mode: int = 0
    create_host_path: bool = False
    content: Annotated[str, since(4)] = ""
    tmpfs_options: Annotated[tuple[str, ...], since(6)] = ()
    seeded_from: Annotated[str, since(6)] = ""
    relabel: Annotated[str, since(7)] = ""
    """The SELinux option of a bind mount: z or Z."""


SECRETS_FOLDER = "/run/secrets"
"""The directory for secrets whose target is not an absolute path."""


class FileRef(Record):
    """A config or secret mounted as a file in a task's container.

    `source` is its cluster-wide name. `digest` identifies the content: SHA-256 for configs, and an HMAC with the cluster's key
    for secrets. For secrets and external objects it is "" until the cluster accepts the stack. `template` is the template
    driver ("golang").
    """

    source: str
    target: str
    uid: str = "0"
    gid: str = "0"
    mode: int = 0o444
    digest: BlobDigest = BlobDigest("")
    template: str = ""


class Healthcheck(Record):
    """A health check. `test` is ("CMD", ...), ("CMD-SHELL", line) or ("NONE",). A duration of 0 selects the default."""

    test: tuple[str, ...]
    interval_ns: Duration = Duration(0)
    timeout_ns: Duration = Duration(0)
    start_period_ns: Duration = Duration(0)
    retries: int = 0
    start_interval_ns: Duration = Duration(0)


class GenericResource(Record):
    """A user-defined node resource such as `gpu` (semantics 13). A task requests an `amount`; a node offers either an `amount`
    or individually named units (`names`).
    """

    kind: str
    amount: int = 0
    names: tuple[str, ...] = ()


MAX_CPU_SHARES = 262_144
"""The largest CPU weight that the kernel accepts."""


class Resources(Record):
    """Resource limits or reservations: CPU in billionths of a core, memory in bytes. 0 means unset.

    Only limits have `cpu_shares` (a relative weight, normally 1024), `cpuset` (the CPUs to run on, such as `0-3`) and
    `memory_swap_bytes` (memory and swap together; -1 is unlimited).
    """

    nano_cpus: int = 0
    memory_bytes: int = 0
    pids: int = 0
    generic: tuple[GenericResource, ...] = ()
    cpu_shares: Annotated[int, since(6)] = 0
    cpuset: Annotated[str, since(6)] = ""
    memory_swap_bytes: Annotated[int, since(6)] = 0


class RestartCondition(enum.StrEnum):
    NONE = "none"
    ON_FAILURE = "on-failure"
    ANY = "any"


class RestartPolicy(Record):
    """A restart policy. `max_attempts` 0 is unlimited, and `window_ns` 0 counts attempts over the spec's whole lifetime."""

    condition: RestartCondition = RestartCondition.ANY
    delay_ns: Duration = Duration(5 * SECOND)
    max_attempts: int = 0
    window_ns: Duration = Duration(0)
    fails_over: Annotated[bool, since(7)] = False
    """Replace a task of a lost or drained node, whatever the condition."""


class Ulimit(Record):
    """A process resource limit such as `nofile`. -1 is unlimited."""

    name: str
    soft: int
    hard: int


class Device(Record):
    """A host device exposed to the task. `permissions` is a subset of `rwm`."""

    source: str
    target: str
    permissions: str = "rwm"


ALL_DEVICES = -1

CDI_DRIVER = "cdi"


class DeviceRequest(Record):
    """A request for GPUs or similar devices, which Docker Engine passes to a device driver. It selects the devices by `count`
    (ALL_DEVICES for all) or by `device_ids`.
    """

    capabilities: tuple[str, ...]
    driver: str = ""
    count: int = 0
    device_ids: tuple[str, ...] = ()
    options: Pairs = ()


HOST_NAMESPACES = ("cgroup", "ipc", "pid", "userns", "uts")
"""The kernel namespaces that a task can share with its node. The network namespace is shared through the network `host`."""


class LogDriver(Record):
    """The logging driver of a task. An empty `name` selects Docker Engine's default."""

    name: str = ""
    options: Pairs = ()


class CredentialSpec(Record):
    """A Windows credential spec. Exactly one field is set. `config` is the name of a config."""

    file: str = ""
    registry: str = ""
    config: str = ""


class NetworkAttachment(Record):
    """An attachment of tasks to a network, which is given by its cluster-wide name.

    `aliases` are extra DNS names, including the service's short name. `addresses` are fixed IPs, at most one per IP version.
    """

    network: str
    aliases: tuple[str, ...] = ()
    driver_options: Pairs = ()
    addresses: tuple[str, ...] = ()
    mac_address: Annotated[str, since(6)] = ""


class ContainerSpec(Record):
    """The container that a task runs.

    - `entrypoint`, `command`: None uses the image's default.
    - `init`: None uses the runtime's default, as does 0 for `shm_size_bytes` and `oom_score_adj`.
    - `hosts`: /etc/hosts lines, as "ADDRESS NAME".
    - `platform`: `os/arch[/variant]`.
    - `pull_policy`: a Compose pull policy.
    - `digest`: the digest that the image tag resolved to when the service was last defined, or "" if unknown.
    - `host_namespaces`: those of HOST_NAMESPACES that the task shares with its node.
    - `cpu_rt_period`, `cpu_rt_runtime`: in microseconds.
    - `attached`: the client of `stackd run` is connected to the standard streams before the start, and can close stdin.
    """

    image: str
    entrypoint: tuple[str, ...] | None = None
    command: tuple[str, ...] | None = None
    env: tuple[str, ...] = ()
    working_dir: str = ""
    user: str = ""
    hostname: str = ""
    labels: Pairs = ()
    healthcheck: Healthcheck | None = None
    stop_signal: str = ""
    stop_grace_ns: Duration = Duration(10 * SECOND)
    mounts: tuple[Mount, ...] = ()
    configs: tuple[FileRef, ...] = ()
    secrets: tuple[FileRef, ...] = ()
    tty: bool = False
    stdin_open: bool = False
    read_only: bool = False
    init: bool | None = None
    groups: tuple[str, ...] = ()
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    privileged: bool = False
    devices: tuple[Device, ...] = ()
    sysctls: Pairs = ()
    ulimits: tuple[Ulimit, ...] = ()
    shm_size_bytes: int = 0
    oom_score_adj: int = 0
    hosts: tuple[str, ...] = ()
    dns_servers: tuple[str, ...] = ()
    dns_search: tuple[str, ...] = ()
    dns_options: tuple[str, ...] = ()
    runtime: str = ""
    platform: str = ""
    pull_policy: str = ""
    isolation: str = ""
    credentials: CredentialSpec | None = None
    security_options: tuple[str, ...] = ()
    digest: Annotated[str, since(4)] = ""
    host_namespaces: Annotated[tuple[str, ...], since(6)] = ()
    device_requests: Annotated[tuple[DeviceRequest, ...], since(6)] = ()
    annotations: Annotated[Pairs, since(6)] = ()
    blkio_config: Annotated[BlockIo | None, since(6)] = None
    cpu_rt_period: Annotated[int, since(6)] = 0
    cpu_rt_runtime: Annotated[int, since(6)] = 0
    device_cgroup_rules: Annotated[tuple[str, ...], since(6)] = ()
    oom_kill_disable: Annotated[bool, since(6)] = False
    storage_opt: Annotated[Pairs, since(6)] = ()
    domainname: Annotated[str, since(6)] = ""
    attached: Annotated[bool, since(6)] = False
    cgroup_parent: Annotated[str, since(7)] = ""


class Placement(Record):
    """The placement rules of a task.

    `constraints` are validated strings such as `node.labels.disk == ssd`. `spread` lists the labels to spread over, outermost
    first (`node.labels.zone`). `max_per_node` 0 is unlimited.
    """

    constraints: tuple[str, ...] = ()
    spread: tuple[str, ...] = ()
    max_per_node: int = 0


CONTAINER = "container"
"""The value of `x-stackd.executor` that runs a service from its image on any node, with or without Docker Engine."""

DOCKER, PROCESS = "docker", "process"

AUTO = "auto"
"""The value of `x-stackd.executor` that lets a node without Docker Engine run the command directly on the host, without an
image.
"""

EXECUTORS = (DOCKER, PROCESS, CONTAINER, AUTO)


DEFAULT_DRAIN_TIME = Duration(SECOND)


class Lifecycle(enum.StrEnum):
    """The rules that a task follows (`spec.lifecycle`). RECOVERING is COMPOSE, but failed and unhealthy tasks are replaced."""

    SWARM = ""
    RECOVERING = "recovering"
    COMPOSE = "compose"


class TaskSpec(Record):
    """All settings of a service whose change replaces its tasks.

    `force` is a counter of forced updates. `executor` selects how the task is run, with or without Docker Engine ("" is the
    default). With `fence`, the node stops the task when it has been cut off from the managers for too long. `drain_time_ns`
    is the maximum time for connection draining before the task is stopped.
    """

    container: ContainerSpec
    limits: Resources = Resources()
    reservations: Resources = Resources()
    restart: RestartPolicy = RestartPolicy()
    placement: Placement = Placement()
    ports: tuple[Port, ...] = ()
    force: int = 0
    networks: tuple[NetworkAttachment, ...] = ()
    log: LogDriver | None = None
    executor: str = ""
    fence: bool = False
    drain_time_ns: Annotated[Duration, since(4)] = DEFAULT_DRAIN_TIME
    docker_socket: Annotated[str, since(6)] = ""
    """The target of a mount of `/var/run/docker.sock` (`spec.docker_socket`). In a stored spec, "" is the Docker Engine."""
    network_of: Annotated[str, since(6)] = ""
    """The short name of the service in whose network namespace the task runs (`network_mode: service:NAME`), or ""."""
    lifecycle: Annotated[Lifecycle, since(7)] = Lifecycle.SWARM


class UpdateOrder(enum.StrEnum):
    STOP_FIRST = "stop-first"
    START_FIRST = "start-first"


class FailureAction(enum.StrEnum):
    PAUSE = "pause"
    CONTINUE = "continue"
    ROLLBACK = "rollback"


class UpdateConfig(Record):
    """The settings of a rolling update or rollback.

    `parallelism` 0 updates all slots at once. `failure_action` is triggered if the ratio of failed to updated slots exceeds
    `max_failure_ratio`, or if no slot finishes within `progress_deadline_ns` (0 means no deadline).
    """

    parallelism: int = 1
    delay_ns: Duration = Duration(0)
    failure_action: FailureAction = FailureAction.PAUSE
    monitor_ns: Duration = Duration(5 * SECOND)
    max_failure_ratio: float = 0.0
    order: UpdateOrder = UpdateOrder.STOP_FIRST
    progress_deadline_ns: Duration = Duration(10 * MINUTE)


class ServiceMode(enum.StrEnum):
    REPLICATED = "replicated"
    GLOBAL = "global"
    REPLICATED_JOB = "replicated-job"
    GLOBAL_JOB = "global-job"


class EndpointMode(enum.StrEnum):
    VIP = "vip"
    DNSRR = "dnsrr"


class DependencyCondition(enum.StrEnum):
    """The conditions of Compose's `depends_on`."""

    STARTED = "service_started"
    HEALTHY = "service_healthy"
    COMPLETED = "service_completed_successfully"


class Dependency(Record):
    """A `depends_on` entry: tasks are not created until `service` (a short name) meets the condition.

    A dependency that is not `required` is ignored if the stack does not contain it.
    """

    service: str
    condition: DependencyCondition = DependencyCondition.STARTED
    required: bool = True


class WhenLost(enum.StrEnum):
    """The policy for a task whose volume is on a node that is down: wait, start elsewhere empty, or restore the last backup."""

    WAIT = "wait"
    EMPTY = "empty"
    RESTORE = "restore"


members_since(5, WhenLost.RESTORE)


class Keep(Record):
    """The retention policy for backups: the `last` N, plus the latest of each of N days, weeks and months. All zeros keeps
    everything.
    """

    last: int = 0
    daily: int = 0
    weekly: int = 0
    monthly: int = 0


class BackupSettings(Record):
    """The backup settings for a service's volumes.

    `schedule` is a cron expression. `to` names the storage to back up to ("" if the cluster has only one). `before` is a
    command to run in a task before each backup. Without that command, tasks are paused briefly, or stopped if `stops` is set.
    With `before_update`, a deployment that changes a user of the volumes waits for a backup. None is like False, but
    leaves the base file's value in an override file.
    """

    schedule: str
    time_zone: str = "UTC"
    to: str = ""
    keep: Keep = Keep()
    before: str = ""
    stops: bool = False
    before_update: Annotated[bool | None, since(7)] = None


class ForwardAuth(Record):
    """Forward authentication: the proxy asks `url` about each request, and passes the request on if the answer is 2xx.

    `headers` are copied from that answer to the request; a name that ends in `*` is a prefix. After a 401, browsers are sent to
    `sign_in`, if it is set.
    """

    url: str
    headers: tuple[str, ...] = ()
    sign_in: str = ""


class Route(Record):
    """An HTTP route: requests for `host` (or a `*.` wildcard) under the prefix `path` go to `port` of the service's tasks.

    `tls` is `auto`, `off`, or the name of the secret with the certificate. `http2` means that the tasks serve cleartext HTTP/2
    (h2c), as gRPC servers do. The further fields are its rules (`routing.rules`). `port` is 0 if it only redirects.
    """

    needs_level: ClassVar[int] = ROUTES_LEVEL

    host: str
    port: int
    path: str = "/"
    tls: str = TLS_AUTO
    http2: bool = False
    redirect: Annotated[str, since(ROUTE_RULES_LEVEL)] = ""
    strip_path: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    allow: Annotated[tuple[str, ...], since(ROUTE_RULES_LEVEL)] = ()
    users: Annotated[str, since(ROUTE_RULES_LEVEL)] = ""
    forward_auth: Annotated[ForwardAuth | None, since(ROUTE_RULES_LEVEL)] = None
    hsts: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    security_headers: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    headers: Annotated[Pairs, since(ROUTE_RULES_LEVEL)] = ()
    compress: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    timeout_ns: Annotated[Duration, since(ROUTE_RULES_LEVEL)] = Duration(0)
    middlewares: Annotated[tuple[str, ...], since(ROUTE_RULES_LEVEL)] = ()

    def __str__(self) -> str:
        return self.host if self.path == "/" else f"{self.host}{self.path}"


DRAIN_ORDER_LEVEL = 7
"""Cluster feature level from which a service can opt out of start-first drains, so that drains can follow its update order."""


class ServiceSettings(Record):
    """The service settings that change in place, without replacing tasks.

    - `replicas`: 0 and unused in the global modes. For a replicated job, the number of completions.
    - `max_concurrent`: 0 runs all completions of a job at once.
    - `drain_start_first`: start a task's replacement before stopping it on a drained node.
    - `drain_stop_first`: don't, although the service updates start-first.
    - `each_deploy`: rerun a job whenever anything else in its stack is deployed.
    - `run`: set for a job that runs on a schedule or by hand.
    - `job_timeout_ns`: the time after which an attempt of any other job is stopped; 0 is no limit.
    - `routes`: the host names that ingress nodes route to the service.
    - `pin_image`: keep the digest of the image tag when anything but the image changes.
    - `exposed_ports`: the TCP ports that the service's `expose` key lists.
    """

    mode: ServiceMode = ServiceMode.REPLICATED
    replicas: int = 1
    update: UpdateConfig = UpdateConfig()
    rollback: UpdateConfig = UpdateConfig()
    labels: Pairs = ()
    endpoint_mode: EndpointMode = EndpointMode.VIP
    depends_on: tuple[Dependency, ...] = ()
    max_concurrent: int = 0
    drain_start_first: bool = False
    when_lost: Annotated[WhenLost, since(2)] = WhenLost.WAIT
    each_deploy: Annotated[bool, since(4)] = False
    backup: Annotated[BackupSettings | None, since(5)] = None
    routes: Annotated[tuple[Route, ...], since(ROUTES_LEVEL)] = ()
    exposed_ports: Annotated[tuple[int, ...], since(6)] = ()
    pin_image: Annotated[bool, since(6)] = False
    canary: Annotated[CanarySettings | None, since(6)] = None
    run: Annotated[RunSettings | None, since(6)] = None
    job_timeout_ns: Annotated[Duration, since(7)] = Duration(0)
    drain_stop_first: Annotated[bool, since(DRAIN_ORDER_LEVEL)] = False
    stays_together: Annotated[bool, since(7)] = False
    """Set in a Compose stack without `deploy` settings, which was written for one host."""
    restores_missing: Annotated[bool, since(7)] = False
    """A volume that has no data in the cluster is restored from its backup before any task uses it."""
    project_node: Annotated[str, since(7)] = ""
    """The ID of the node on which `stackd apply` ran, if the service mounts folders of that host."""
    rehearse: Annotated[RehearsalSettings | None, since(7)] = None


class KeyEffect(enum.StrEnum):
    """The kind of effect that a Compose key has on a service: it only adds names or information, changes the service's
    connectivity, gives access to the host, or is unsupported. SEED means that the git files from which a volume was initially
    populated have changed.
    """

    NAMES = "names"
    REACH = "reach"
    HOST = "host"
    UNSUPPORTED = "unsupported"
    SEED = "seed"


class ComposeKey(Record):
    """One use of a Compose key that earlier releases ignored (`spec.compose_keys`).

    - `network`: the cluster-wide name of the network that the key applies to, or "" for all.
    - `path`: where the key is written, if not directly under its service.
    - `reason`: why an unsupported key can't be honored, and what to do instead.
    - `confirmed`: the service's `x-stackd.confirm` names the key.
    """

    name: str
    value: str
    effect: KeyEffect
    network: str = ""
    path: str = ""
    reason: str = ""
    confirmed: bool = False


class LifecycleRules(Record):
    """The facts of a service's file that matter only in Compose's life cycle.

    - `has_restart_policy`: the file chooses one.
    - `created`: the targets of the bind mounts in short syntax, whose sources Compose creates.
    - `relabels`: the SELinux option of bind mounts, by target.
    - `aliases`: further DNS names, each after its network.
    """

    kind: Lifecycle
    has_restart_policy: bool = False
    created: tuple[str, ...] = ()
    relabels: Pairs = ()
    aliases: Pairs = ()
    stays_together: bool = False


class ServiceSpec(Record):
    """One service of a stack. `name` is the short name from the file (`web`), not the cluster-wide name (`shop_web`).

    `task` and `settings` don't include the effects of `compose_keys`, which the cluster applies when it deploys the service.
    """

    name: str
    task: TaskSpec
    settings: ServiceSettings = ServiceSettings()
    compose_keys: Annotated[tuple[ComposeKey, ...], since(6)] = ()
    implied_lifecycle: Annotated[LifecycleRules | None, since(7)] = None
    """With `env_file: compose` and no dialect, the rules that the cluster applies unless the service was deployed without."""


class Pool(Record):
    """An IPAM pool of a network, in CIDR notation. The allocator chooses the fields that are "". It never assigns the
    `aux_addresses`, which belong to other hosts.
    """

    subnet: str = ""
    gateway: str = ""
    ip_range: str = ""
    aux_addresses: Annotated[Pairs, since(6)] = ()


class NetworkSpec(Record):
    """A network of a stack. `name` is its cluster-wide name (`shop_front`, or an explicit name from the file)."""

    name: str
    driver: str = "overlay"
    driver_options: Pairs = ()
    internal: bool = False
    attachable: bool = False
    ipv6: bool = False
    ipam_driver: str = ""
    pools: tuple[Pool, ...] = ()
    labels: Pairs = ()
    ipam_options: Annotated[Pairs, since(6)] = ()

    @property
    def is_encrypted(self) -> bool:
        """Return True if the network's traffic between nodes must be encrypted. An empty option value means true, as in
        Docker.
        """
        return dict(self.driver_options).get("encrypted", "false").lower() not in ("false", "0", "no")


class ExternalKind(enum.StrEnum):
    NETWORK = "network"
    CONFIG = "config"
    SECRET = "secret"


class External(Record):
    """A network, config or secret that a stack's services use but its file marks `external`, so it must already exist in the
    cluster under `name`.
    """

    kind: ExternalKind
    name: str


class ConfigSpec(Record):
    """A config of a stack with its content. `name` is its cluster-wide name, and `digest` is the SHA-256 used in references."""

    name: str
    digest: BlobDigest
    data: bytes
    labels: Pairs = ()
    template: str = ""


class SecretSpec(Record):
    """A secret defined by a stack. It is in plain text only until the cluster accepts the stack, and its repr never shows the
    content.

    A secret with a `driver` has no data, because the driver's plugin supplies it. For SOPS-encrypted content, `encrypted` is
    the file's path, with an optional `#KEY` to select one value. The leader decrypts it.
    """

    name: str
    data: bytes
    labels: Pairs = ()
    template: str = ""
    driver: str = ""
    driver_options: Pairs = ()
    encrypted: str = ""

    def __repr__(self) -> str:
        return f"SecretSpec(name={self.name!r}, data=<{len(self.data)} bytes>)"


class StackSpec(Record):
    """A fully resolved stack: names are validated, referenced files are loaded, and services are sorted by name."""

    name: str
    services: tuple[ServiceSpec, ...] = ()
    configs: tuple[ConfigSpec, ...] = ()
    secrets: tuple[SecretSpec, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()
    externals: tuple[External, ...] = ()
    external_volumes: Annotated[tuple[str, ...], since(6)] = ()
