"""Types for Swarm's API responses (Docker Engine API 1.41), limited to the fields that a stack file can express.

The API omits empty values or sends null, and both map to the default here. A field is `| None` if absent differs from empty.
"""

from __future__ import annotations

from typing import Any, TypeVar

import msgspec

from stackd.base.errors import StackdError

T = TypeVar("T")

Labels = dict[str, str]
RawJson = Any
"""Decoded JSON that has not been validated yet."""


def decode_response(raw: RawJson, form: type[T]) -> T:
    """Convert Docker Engine's JSON to the type `form`. Raises StackdError `cli.import.answer` if it does not match."""
    try:
        return msgspec.convert(without_null(raw), form)
    except msgspec.ValidationError as error:
        raise StackdError("cli.import.answer", f"unexpected response from Docker: {error}") from error


def without_null(raw: RawJson) -> RawJson:
    if isinstance(raw, dict):
        return {key: without_null(value) for key, value in raw.items() if value is not None}
    return [without_null(value) for value in raw] if isinstance(raw, list) else raw


class ApiObject(msgspec.Struct, frozen=True, kw_only=True, rename="pascal"):
    """Base class for Docker API objects. Fields that a stack file cannot express are ignored."""


class Healthcheck(ApiObject, frozen=True):
    test: tuple[str, ...] = ()
    interval: int = 0
    timeout: int = 0
    start_period: int = 0
    start_interval: int = 0
    retries: int = 0


class Driver(ApiObject, frozen=True):
    name: str = ""
    options: Labels = {}


class VolumeOptions(ApiObject, frozen=True):
    no_copy: bool = False
    subpath: str = ""
    labels: Labels = {}
    driver_config: Driver = Driver()


class BindOptions(ApiObject, frozen=True):
    propagation: str = ""
    create_mountpoint: bool = False


class TmpfsOptions(ApiObject, frozen=True):
    size_bytes: int = 0
    mode: int = 0


class Mount(ApiObject, frozen=True):
    target: str
    type: str = "bind"
    source: str = ""
    read_only: bool = False
    consistency: str = ""
    volume_options: VolumeOptions = VolumeOptions()
    bind_options: BindOptions = BindOptions()
    tmpfs_options: TmpfsOptions = TmpfsOptions()


class TargetFile(ApiObject, frozen=True):
    """The path, owner and mode of a config or secret in a container."""

    name: str
    uid: str = msgspec.field(name="UID", default="0")
    gid: str = msgspec.field(name="GID", default="0")
    mode: int = 0o444


class ConfigUse(ApiObject, frozen=True):
    config_id: str = msgspec.field(name="ConfigID")
    config_name: str
    file: TargetFile | None = None


class SecretUse(ApiObject, frozen=True):
    secret_id: str = msgspec.field(name="SecretID")
    secret_name: str
    file: TargetFile | None = None


class Dns(ApiObject, frozen=True):
    nameservers: tuple[str, ...] = ()
    search: tuple[str, ...] = ()
    options: tuple[str, ...] = ()


class Ulimit(ApiObject, frozen=True):
    name: str
    soft: int = 0
    hard: int = 0


class CredentialSpec(ApiObject, frozen=True):
    config: str = ""
    file: str = ""
    registry: str = ""


class Privileges(ApiObject, frozen=True):
    credential_spec: CredentialSpec | None = None
    selinux: dict[str, Any] | None = msgspec.field(name="SELinuxContext", default=None)
    seccomp: dict[str, Any] | None = None
    app_armor: dict[str, Any] | None = None
    no_new_privileges: bool = False


class Container(ApiObject, frozen=True):
    image: str
    labels: Labels = {}
    command: tuple[str, ...] = ()
    args: tuple[str, ...] = ()
    hostname: str = ""
    env: tuple[str, ...] = ()
    dir: str = ""
    user: str = ""
    groups: tuple[str, ...] = ()
    privileges: Privileges = Privileges()
    tty: bool = msgspec.field(name="TTY", default=False)
    open_stdin: bool = False
    read_only: bool = False
    mounts: tuple[Mount, ...] = ()
    stop_signal: str = ""
    stop_grace_period: int | None = None
    healthcheck: Healthcheck | None = None
    hosts: tuple[str, ...] = ()
    dns: Dns = msgspec.field(name="DNSConfig", default=Dns())
    secrets: tuple[SecretUse, ...] = ()
    configs: tuple[ConfigUse, ...] = ()
    isolation: str = ""
    init: bool | None = None
    sysctls: Labels = {}
    capability_add: tuple[str, ...] = ()
    capability_drop: tuple[str, ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    oom_score_adj: int = 0


class Discrete(ApiObject, frozen=True):
    kind: str
    value: int


class Named(ApiObject, frozen=True):
    kind: str
    value: str


class Generic(ApiObject, frozen=True):
    discrete_resource_spec: Discrete | None = None
    named_resource_spec: Named | None = None


class Amounts(ApiObject, frozen=True):
    nano_cpus: int = msgspec.field(name="NanoCPUs", default=0)
    memory_bytes: int = 0
    pids: int = 0
    generic_resources: tuple[Generic, ...] = ()


class Resources(ApiObject, frozen=True):
    limits: Amounts = Amounts()
    reservations: Amounts = Amounts()


class Restart(ApiObject, frozen=True):
    condition: str = ""
    delay: int | None = None
    max_attempts: int = 0
    window: int = 0


class Spread(ApiObject, frozen=True):
    spread_descriptor: str


class Preference(ApiObject, frozen=True):
    spread: Spread


class Platform(ApiObject, frozen=True):
    architecture: str = ""
    os: str = msgspec.field(name="OS", default="")


class Placement(ApiObject, frozen=True):
    constraints: tuple[str, ...] = ()
    preferences: tuple[Preference, ...] = ()
    max_replicas: int = 0
    platforms: tuple[Platform, ...] = ()


class Attachment(ApiObject, frozen=True):
    """A service's network attachment. `target` is the network ID."""

    target: str
    aliases: tuple[str, ...] = ()
    driver_opts: Labels = {}


class Task(ApiObject, frozen=True):
    """A service's task template. `container_spec` is absent for plugins and other runtimes."""

    container_spec: Container | None = None
    resources: Resources = Resources()
    restart_policy: Restart = Restart()
    placement: Placement = Placement()
    networks: tuple[Attachment, ...] = ()
    log_driver: Driver | None = None
    runtime: str = ""
    force_update: int = 0


class Replicated(ApiObject, frozen=True):
    replicas: int = 1


class Job(ApiObject, frozen=True):
    total_completions: int | None = None
    max_concurrent: int = 0


class Mode(ApiObject, frozen=True):
    replicated: Replicated | None = None
    global_: dict[str, Any] | None = msgspec.field(name="Global", default=None)
    replicated_job: Job | None = None
    global_job: dict[str, Any] | None = None


class Update(ApiObject, frozen=True):
    parallelism: int = 0
    delay: int = 0
    failure_action: str = ""
    monitor: int = 0
    max_failure_ratio: float = 0.0
    order: str = ""


class Port(ApiObject, frozen=True):
    target_port: int
    protocol: str = "tcp"
    published_port: int = 0
    publish_mode: str = "ingress"


class Endpoint(ApiObject, frozen=True):
    mode: str = ""
    ports: tuple[Port, ...] = ()


class ServiceSpec(ApiObject, frozen=True):
    name: str
    task_template: Task
    labels: Labels = {}
    mode: Mode = Mode()
    update_config: Update | None = None
    rollback_config: Update | None = None
    networks: tuple[Attachment, ...] = ()
    endpoint_spec: Endpoint = Endpoint()


class Service(ApiObject, frozen=True):
    id: str = msgspec.field(name="ID")
    spec: ServiceSpec


class Pool(ApiObject, frozen=True):
    subnet: str = ""
    gateway: str = ""
    ip_range: str = msgspec.field(name="IPRange", default="")


class Ipam(ApiObject, frozen=True):
    driver: str = "default"
    options: Labels = {}
    config: tuple[Pool, ...] = ()


class Network(ApiObject, frozen=True):
    id: str
    name: str
    driver: str = ""
    internal: bool = False
    attachable: bool = False
    enable_ipv6: bool = msgspec.field(name="EnableIPv6", default=False)
    ipam: Ipam = msgspec.field(name="IPAM", default=Ipam())
    options: Labels = {}
    labels: Labels = {}


class ObjectSpec(ApiObject, frozen=True):
    """The spec of a config or secret. The API never returns a secret's data."""

    name: str
    labels: Labels = {}
    data: bytes = b""
    templating: Driver = Driver()
    driver: Driver = Driver()


class Object(ApiObject, frozen=True):
    id: str = msgspec.field(name="ID")
    spec: ObjectSpec


class Cluster(ApiObject, frozen=True):
    default_addr_pool: tuple[str, ...] = ()
    subnet_size: int = 24


class Swarm(msgspec.Struct, frozen=True, kw_only=True):
    """Everything fetched from a swarm for an import.

    `places` maps service names to the hosts that run them. `values` maps secret names to their data, or is None if that was not
    requested.
    """

    services: tuple[Service, ...]
    networks: tuple[Network, ...] = ()
    configs: tuple[Object, ...] = ()
    cluster: Cluster = Cluster()
    places: dict[str, tuple[str, ...]] = {}
    values: dict[str, bytes] | None = None
