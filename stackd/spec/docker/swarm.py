"""Swarm's service JSON: `ServiceSpec` of Docker's API reference, in the order in which Swarm writes it.

The Docker-compatible API, `stackd config`, imports and takeovers all use this model. `api_object` explains the defaults and
marks. A field that is marked `Stored` and `Key` needs no further code in any of them.
"""

from __future__ import annotations

from typing import Annotated, Any

from msgspec import UNSET, UnsetType, field

from stackd.base.time import Duration
from stackd.spec.docker.api_object import DROPPED, IGNORED, KEPT, ApiObject, Key, Returned, Stored, absent, always
from stackd.spec.stack import ServiceMode

Labels = dict[str, str]
Strings = tuple[str, ...]


class Driver(ApiObject, frozen=True):
    name: Annotated[str, Stored(), Key("driver")] = ""
    options: Annotated[Labels, Stored(), Key()] = field(default_factory=dict)


class BindOptions(ApiObject, frozen=True):
    propagation: Annotated[str, Stored(), Key()] = ""
    non_recursive: Annotated[bool, IGNORED] = False
    create_mountpoint: Annotated[bool, Stored("create_host_path"), Key("create_host_path")] = False
    read_only_non_recursive: Annotated[bool, IGNORED] = False
    read_only_force_recursive: Annotated[bool, IGNORED] = False


class VolumeOptions(ApiObject, frozen=True):
    no_copy: Annotated[bool, Stored(), Key("nocopy")] = False
    labels: Annotated[Labels, Stored()] = field(default_factory=dict)
    subpath: Annotated[str, Stored(), Key()] = ""
    driver_config: Driver = absent(Driver)


class ImageOptions(ApiObject, frozen=True):
    subpath: Annotated[str, IGNORED] = ""


class TmpfsOptions(ApiObject, frozen=True):
    size_bytes: Annotated[int, Stored(), Key("size")] = 0
    mode: Annotated[int, Stored("tmpfs_mode"), Key()] = 0
    options: Annotated[tuple[Strings, ...], IGNORED] = ()


class Mount(ApiObject, frozen=True, kw_only=True):
    type: Annotated[str, Stored(), Key()] = always("bind")
    source: Annotated[str, Stored(), Key()] = ""
    target: Annotated[str, Stored(), Key()]
    read_only: Annotated[bool, Stored(), Key()] = False
    consistency: Annotated[str, Stored(), Key()] = ""
    bind_options: BindOptions = absent(BindOptions)
    volume_options: VolumeOptions = absent(VolumeOptions)
    image_options: ImageOptions = absent(ImageOptions)
    tmpfs_options: TmpfsOptions = absent(TmpfsOptions)
    cluster_options: Annotated[Any, DROPPED] = None


class TargetFile(ApiObject, frozen=True):
    """The path, owner and mode of a config or secret in a container."""

    name: Annotated[str, KEPT]
    uid: Annotated[str | UnsetType, Stored(), Returned("")] = field(name="UID", default=UNSET)
    gid: Annotated[str | UnsetType, Stored(), Returned("")] = field(name="GID", default=UNSET)
    mode: Annotated[int | UnsetType, Stored(), Returned(0)] = UNSET


class SecretUse(ApiObject, frozen=True, kw_only=True):
    file: TargetFile | None = None
    id: Annotated[str, KEPT] = field(name="SecretID")
    name: Annotated[str, KEPT] = field(name="SecretName")


class ConfigUse(ApiObject, frozen=True, kw_only=True):
    """A service's use of a config. A Windows credential spec has `runtime` instead of `file`."""

    file: TargetFile | None = None
    runtime: ApiObject | UnsetType = UNSET
    id: Annotated[str, KEPT] = field(name="ConfigID")
    name: Annotated[str, KEPT] = field(name="ConfigName")


class CredentialSpec(ApiObject, frozen=True):
    config: Annotated[str, Stored()] = always("")
    file: Annotated[str, Stored()] = always("")
    registry: Annotated[str, Stored()] = always("")


class SeLinux(ApiObject, frozen=True):
    disable: bool = always(value=False)
    user: str = always("")
    role: str = always("")
    type: str = always("")
    level: str = always("")


class Seccomp(ApiObject, frozen=True):
    mode: str = ""
    profile: str = ""


class AppArmor(ApiObject, frozen=True):
    mode: str = ""


class Privileges(ApiObject, frozen=True):
    credential_spec: CredentialSpec | None = always(None)
    selinux: SeLinux | None = always(None, "SELinuxContext")
    seccomp: Seccomp | None = None
    app_armor: AppArmor | None = None
    no_new_privileges: bool | UnsetType = UNSET


class Healthcheck(ApiObject, frozen=True):
    test: Annotated[Strings, Stored(), Key()] = ()
    interval: Annotated[Duration, Stored("interval_ns"), Key()] = Duration(0)
    timeout: Annotated[Duration, Stored("timeout_ns"), Key()] = Duration(0)
    start_period: Annotated[Duration, Stored("start_period_ns"), Key()] = Duration(0)
    start_interval: Annotated[Duration, Stored("start_interval_ns"), Key()] = Duration(0)
    retries: Annotated[int, Stored(), Key()] = 0


class Dns(ApiObject, frozen=True):
    nameservers: Annotated[Strings, Stored("dns_servers"), Key("dns")] = ()
    search: Annotated[Strings, Stored("dns_search"), Key("dns_search")] = ()
    options: Annotated[Strings, Stored("dns_options"), Key("dns_opt")] = ()


class Ulimit(ApiObject, frozen=True):
    name: Annotated[str, Stored(), KEPT]
    hard: Annotated[int, Stored()] = always(0)
    soft: Annotated[int, Stored()] = always(0)


class Container(ApiObject, frozen=True):
    image: Annotated[str, Stored()]
    labels: Annotated[Labels, Stored()] = field(default_factory=dict)
    command: Annotated[Strings, Key("entrypoint")] = ()
    args: Annotated[Strings, Key("command")] = ()
    hostname: Annotated[str, Stored(), Key()] = ""
    env: Annotated[Strings, Stored()] = ()
    dir: Annotated[str, Stored("working_dir"), Key("working_dir")] = ""
    user: Annotated[str, Stored(), Key()] = ""
    groups: Annotated[Strings, Stored(), Key("group_add")] = ()
    privileges: Privileges = absent(Privileges)
    init: Annotated[bool | None, Key()] = None
    stop_signal: Annotated[str, Stored(), Key()] = ""
    tty: Annotated[bool, Stored(), Key()] = field(name="TTY", default=False)
    open_stdin: Annotated[bool, Stored("stdin_open"), Key("stdin_open")] = False
    read_only: Annotated[bool, Stored(), Key()] = False
    mounts: tuple[Mount, ...] = ()
    stop_grace_period: Annotated[Duration | None, Stored("stop_grace_ns"), Key()] = None
    healthcheck: Healthcheck | None = None
    hosts: Annotated[Strings, Stored()] = ()
    dns: Dns = field(name="DNSConfig", default=absent(Dns))
    secrets: tuple[SecretUse, ...] = ()
    configs: tuple[ConfigUse, ...] = ()
    isolation: Annotated[str, Key(), Returned("default")] = ""
    sysctls: Annotated[Labels, Stored(), Key()] = field(default_factory=dict)
    capability_add: Annotated[Strings, Stored("cap_add"), Key("cap_add")] = ()
    capability_drop: Annotated[Strings, Stored("cap_drop"), Key("cap_drop")] = ()
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: Annotated[int, Stored(), Key()] = 0


class Named(ApiObject, frozen=True):
    kind: str = ""
    value: str = ""


class Discrete(ApiObject, frozen=True):
    kind: str = ""
    value: Annotated[int | UnsetType, Returned(UNSET)] = UNSET


class Generic(ApiObject, frozen=True):
    named: Named | None = field(name="NamedResourceSpec", default=None)
    discrete: Discrete | None = field(name="DiscreteResourceSpec", default=None)


class Amounts(ApiObject, frozen=True):
    nano_cpus: Annotated[int, Stored()] = field(name="NanoCPUs", default=0)
    memory_bytes: Annotated[int, Stored()] = 0
    pids: Annotated[int, Stored()] = 0
    generic_resources: tuple[Generic, ...] = ()


class Reservations(Amounts, frozen=True):
    pids: Annotated[int, Stored(), DROPPED] = 0


class Resources(ApiObject, frozen=True):
    limits: Amounts = absent(Amounts)
    reservations: Reservations = absent(Reservations)


class Restart(ApiObject, frozen=True):
    condition: Annotated[str, Stored(), Key(), Returned("any")] = ""
    delay: Annotated[Duration | None, Stored("delay_ns"), Key()] = None
    max_attempts: Annotated[int | UnsetType, Stored(), Key(), Returned(0)] = UNSET
    window: Annotated[Duration | UnsetType, Stored("window_ns"), Key()] = UNSET


class Spread(ApiObject, frozen=True):
    spread_descriptor: Annotated[str, KEPT]


class Preference(ApiObject, frozen=True):
    spread: Spread


class Platform(ApiObject, frozen=True):
    architecture: str = ""
    os: str = field(name="OS", default="")


class Placement(ApiObject, frozen=True):
    constraints: Annotated[Strings, Stored(), Key()] = ()
    preferences: tuple[Preference, ...] = ()
    max_replicas: Annotated[int, Stored("max_per_node"), Key("max_replicas_per_node")] = 0
    platforms: tuple[Platform, ...] = ()


class Attachment(ApiObject, frozen=True):
    """A service's network attachment. `target` is the network's ID or name."""

    target: str
    aliases: Annotated[Strings, Stored()] = ()
    driver_opts: Annotated[Labels, Stored("driver_options")] = field(default_factory=dict)


class Task(ApiObject, frozen=True):
    """A service's task template. `container_spec` is absent for plugins and other runtimes."""

    container_spec: Container | None = None
    resources: Resources = absent(Resources)
    restart_policy: Restart = absent(Restart)
    placement: Placement = absent(Placement)
    networks: Annotated[tuple[Attachment, ...] | UnsetType, Returned(UNSET)] = UNSET
    log_driver: Driver | None = None
    force_update: Annotated[int | UnsetType, Stored("force"), Returned(0)] = UNSET
    runtime: Annotated[str, Returned("container")] = ""


class Replicated(ApiObject, frozen=True):
    replicas: int | UnsetType = UNSET

    @property
    def count(self) -> int:
        return 1 if self.replicas is UNSET else self.replicas


class Job(ApiObject, frozen=True):
    max_concurrent: int | UnsetType = UNSET
    total_completions: int | None = None


class Mode(ApiObject, frozen=True):
    replicated: Replicated | None = None
    global_: ApiObject | None = field(name="Global", default=None)
    replicated_job: Job | None = None
    global_job: ApiObject | None = None

    @classmethod
    def of(cls, mode: str, replicas: int | None, max_concurrent: int = 0) -> Mode:
        """Build the object for a `ServiceMode`. By default, a job runs all its replicas at once."""
        count = UNSET if replicas is None else replicas
        match mode:
            case ServiceMode.GLOBAL:
                return cls(global_=ApiObject())
            case ServiceMode.GLOBAL_JOB:
                return cls(global_job=ApiObject())
            case ServiceMode.REPLICATED_JOB:
                return cls(replicated_job=Job(max_concurrent or count, replicas))
            case _:
                return cls(replicated=Replicated(count))


class Update(ApiObject, frozen=True):
    parallelism: Annotated[int, Stored()] = always(0)
    delay: Annotated[Duration, Stored("delay_ns"), Key()] = Duration(0)
    failure_action: Annotated[str, Stored(), Key(), Returned("pause")] = ""
    monitor: Annotated[Duration, Stored("monitor_ns"), Key()] = Duration(0)
    max_failure_ratio: Annotated[float | UnsetType, Stored(), Key(), Returned(0)] = UNSET
    order: Annotated[str, Stored(), Key(), Returned("stop-first")] = ""


class Port(ApiObject, frozen=True, kw_only=True):
    name: str = ""
    protocol: Annotated[str, Stored(), Key()] = always("tcp")
    target_port: Annotated[int, Stored("target"), Key("target")]
    published_port: Annotated[int, Stored("published"), Key("published")] = 0
    publish_mode: Annotated[str, Stored("mode"), Key("mode")] = always("ingress")


class Endpoint(ApiObject, frozen=True):
    mode: Annotated[str, Returned("vip")] = ""
    ports: tuple[Port, ...] = ()


class ServiceSpec(ApiObject, frozen=True, kw_only=True):
    """A service. `networks` was usual before API 1.44. The task template's list overrides it, even if that is empty."""

    name: str
    labels: Labels = always({})
    task_template: Task
    mode: Mode = absent(Mode)
    update_config: Update | None = None
    rollback_config: Update | None = None
    networks: tuple[Attachment, ...] = ()
    endpoint_spec: Endpoint = absent(Endpoint)
