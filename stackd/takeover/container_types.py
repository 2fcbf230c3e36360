"""Types for Docker's container, image and network responses (Docker Engine API 1.41), limited to what a stack file can
express.
"""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from stackd.spec.docker.api_object import ApiObject
from stackd.spec.docker.swarm import Healthcheck, Labels, Ulimit
from stackd.spec.plain.key import Section
from stackd.spec.plain.table import PLAIN_KEYS

PROJECT = "com.docker.compose.project"
SERVICE = "com.docker.compose.service"
NUMBER = "com.docker.compose.container-number"
ONE_OFF = "com.docker.compose.oneoff"
NETWORK = "com.docker.compose.network"
FOLDER = "com.docker.compose.project.working_dir"
FILES = "com.docker.compose.project.config_files"


def _with_plain_keys(section: Section) -> Callable[[type], type]:
    """Return a class decorator that adds the fields of the plain keys in `section`, so that decoding checks and keeps them."""
    fields = [
        (key.name, key.kind.json_type | None, msgspec.field(name=key.docker.name, default=None))
        for key in PLAIN_KEYS
        if key.docker.section is section
    ]
    return lambda base: msgspec.defstruct(base.__name__, fields, bases=(base,), module=__name__)


@_with_plain_keys(Section.CONFIG)
class Config(ApiObject, frozen=True):
    """The configuration of a container, or the defaults of an image."""

    image: str = ""
    env: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] = ()
    labels: Labels = msgspec.field(default_factory=dict)
    stop_timeout: int | None = None
    healthcheck: Healthcheck | None = None


class Binding(ApiObject, frozen=True):
    host_ip: str = ""
    host_port: str = ""


class RestartPolicy(ApiObject, frozen=True):
    name: str = ""
    maximum_retry_count: int = 0


class LogConfig(ApiObject, frozen=True):
    type: str = ""
    config: Labels = msgspec.field(default_factory=dict)


class Device(ApiObject, frozen=True):
    path_on_host: str
    path_in_container: str
    cgroup_permissions: str = "rwm"


@_with_plain_keys(Section.HOST)
class HostConfig(ApiObject, frozen=True):
    network_mode: str = ""
    pid_mode: str = ""
    ipc_mode: str = ""
    port_bindings: dict[str, tuple[Binding, ...]] = msgspec.field(default_factory=dict)
    restart_policy: RestartPolicy = RestartPolicy()
    log_config: LogConfig = LogConfig()
    cap_add: tuple[str, ...] = ()
    cap_drop: tuple[str, ...] = ()
    devices: tuple[Device, ...] = ()
    extra_hosts: tuple[str, ...] = ()
    security_opt: tuple[str, ...] = ()
    ulimits: tuple[Ulimit, ...] = ()
    tmpfs: Labels = msgspec.field(default_factory=dict)
    nano_cpus: int = 0
    memory: int = 0
    memory_reservation: int = 0
    pids_limit: int = 0


class MountPoint(ApiObject, frozen=True):
    destination: str
    type: str = "bind"
    name: str = ""
    source: str = ""
    rw: bool = msgspec.field(name="RW", default=True)


class Endpoint(ApiObject, frozen=True):
    aliases: tuple[str, ...] = ()


class NetworkSettings(ApiObject, frozen=True):
    networks: dict[str, Endpoint] = msgspec.field(default_factory=dict)


class State(ApiObject, frozen=True):
    running: bool = False


class Container(ApiObject, frozen=True):
    """An inspected container. `image` is the image ID; the image name is in `config`."""

    id: str
    name: str
    image: str
    config: Config
    state: State = State()
    host_config: HostConfig = HostConfig()
    mounts: tuple[MountPoint, ...] = ()
    network_settings: NetworkSettings = NetworkSettings()

    @property
    def project(self) -> str:
        return self.config.labels.get(PROJECT, "")

    @property
    def service(self) -> str:
        return self.config.labels.get(SERVICE, "")


class Image(ApiObject, frozen=True):
    id: str
    config: Config = Config()


class Engine(msgspec.Struct, frozen=True, kw_only=True):
    """The containers of all Compose projects on a host, with their images. `networks` maps network names to labels."""

    containers: tuple[Container, ...]
    images: tuple[Image, ...] = ()
    networks: dict[str, Labels] = {}
