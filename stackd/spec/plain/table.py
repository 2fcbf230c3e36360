"""The table of plain keys. After a change, `make key-reference` updates the JSON schema and the reference."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from stackd.spec.plain import kinds
from stackd.spec.plain.key import DockerField, Need, PlainKey, ProcessSupport, Section
from stackd.spec.stack import MAX_CPU_SHARES, ContainerSpec, Resources
from stackd.spec.syntax import shorthand

if TYPE_CHECKING:  # every command imports this table, and most read no stack file
    from stackd.spec.document import ServiceDocument

_CONFIG, _HOST = Section.CONFIG, Section.HOST

_ANYWHERE = ProcessSupport(Need.NOTHING)
_WITH_NAMESPACES = ProcessSupport(Need.NAMESPACES)
_WITH_ROOT = ProcessSupport(Need.ROOT)
_DOCKER_ONLY = ProcessSupport(Need.DOCKER)

PLAIN_KEYS = (
    # Process
    PlainKey(
        "user",
        kinds.TEXT,
        "The user that runs the program, as NAME, UID or UID:GID.",
        DockerField(_CONFIG, "User", from_image=True),
        _ANYWHERE,
    ),
    PlainKey(
        "group_add",
        kinds.NAMES_OR_IDS,
        "Additional groups for the container's user.",
        DockerField(_HOST, "GroupAdd"),
        _WITH_ROOT,
        stored_as="groups",
    ),
    PlainKey(
        "working_dir",
        kinds.checked_text(shorthand.absolute_path),
        "The container's working directory, as an absolute path.",
        DockerField(_CONFIG, "WorkingDir", from_image=True),
        _ANYWHERE,
    ),
    PlainKey(
        "umask",
        kinds.UMASK,
        "The file mode creation mask of the container's processes, such as 027. Under Docker, it needs Engine 29.8.",
        DockerField(_HOST, "Umask", api=(1, 56)),
        _ANYWHERE,
    ),
    PlainKey(
        "init",
        kinds.OPTIONAL_FLAG,
        "If true, runs an init process in the container that reaps zombie processes.",
        DockerField(_HOST, "Init"),
        ProcessSupport(Need.NAMESPACES, "{name}: false", when=lambda value: value is False, condition="for `init: false`"),
    ),
    PlainKey(
        "tty",
        kinds.FLAG,
        "If true, allocates a pseudo-TTY for the container.",
        DockerField(_CONFIG, "Tty"),
        _ANYWHERE,
    ),
    PlainKey(
        "stdin_open",
        kinds.FLAG,
        "If true, the container's stdin stays open.",
        DockerField(_CONFIG, "OpenStdin"),
        _ANYWHERE,
    ),
    PlainKey(
        "stop_signal",
        kinds.checked_text(shorthand.signal).with_default(None),
        "The signal that stops the container. Defaults to the image's stop signal, or else SIGTERM.",
        DockerField(_CONFIG, "StopSignal", from_image=True),
        _ANYWHERE,
    ),
    # Names
    PlainKey(
        "hostname",
        kinds.checked_text(shorthand.hostname),
        "The container's hostname. May contain a template such as {{.Task.Slot}}. "
        "By default, a replica with its own volume keeps one name, and any other has its container's ID.",
        DockerField(_CONFIG, "Hostname", varies=True),
        ProcessSupport(Need.NAMESPACES, "{name} {value}"),
    ),
    PlainKey(
        "dns",
        kinds.ADDRESSES,
        "Custom DNS servers for the container.",
        DockerField(_HOST, "Dns"),
        _WITH_NAMESPACES,
        stored_as="dns_servers",
    ),
    PlainKey(
        "dns_search",
        kinds.TEXT_OR_TEXTS,
        "DNS search domains.",
        DockerField(_HOST, "DnsSearch"),
        _WITH_NAMESPACES,
    ),
    PlainKey(
        "dns_opt",
        kinds.TEXTS,
        "DNS resolver options (resolv.conf).",
        DockerField(_HOST, "DnsOptions"),
        _WITH_NAMESPACES,
        stored_as="dns_options",
    ),
    # Runtime and security
    PlainKey(
        "runtime",
        kinds.TEXT,
        "The OCI runtime that Docker Engine uses for the container.",
        DockerField(_HOST, "Runtime", default="runc", varies=True),
        ProcessSupport(Need.DOCKER, "{name} {value}"),
    ),
    PlainKey(
        "isolation",
        kinds.choice("default", "process", "hyperv"),
        "The container isolation technology on Windows.",
        DockerField(_HOST, "Isolation", default="default", varies=True),
        ProcessSupport(Need.WINDOWS, "{name} {value}", when=lambda value: value != "default", condition="unless `default`"),
    ),
    PlainKey(
        "read_only",
        kinds.FLAG,
        "If true, the container's root file system is read-only.",
        DockerField(_HOST, "ReadonlyRootfs"),
        _WITH_NAMESPACES,
    ),
    PlainKey(
        "device_cgroup_rules",
        kinds.CGROUP_RULES,
        "Devices that the container may use, by number, such as c 189:* rmw.",
        DockerField(_HOST, "DeviceCgroupRules"),
        _ANYWHERE,
        host_access="requests the device cgroup rule {value}",  # numbers can name any device, including the host's disks
    ),
    PlainKey(
        "annotations",
        kinds.PAIRS,
        "Annotations for the container runtime.",
        DockerField(_HOST, "Annotations", api=(1, 43)),
        _ANYWHERE,
        host_access="passes annotations to the container runtime",  # they can set properties of a systemd unit
    ),
    PlainKey(
        "privileged",
        kinds.FLAG,
        "If true, the container runs with full privileges on its node.",
        DockerField(_HOST, "Privileged"),
        _WITH_ROOT,
        host_access="requests privileged mode",
    ),
    # Kernel settings and limits
    PlainKey(
        "sysctls",
        kinds.PAIRS,
        "Namespaced kernel parameters to set in the container.",
        DockerField(_HOST, "Sysctls"),
        _WITH_ROOT,
    ),
    PlainKey(
        "shm_size",
        kinds.SIZE.with_default("64m"),
        "The size of /dev/shm.",
        DockerField(_HOST, "ShmSize", default=64 << 20),
        _WITH_NAMESPACES,
        stored_as="shm_size_bytes",
    ),
    PlainKey(
        "cgroup_parent",
        kinds.TEXT,
        "The cgroup or systemd slice to run in, such as batch.slice. All tasks in that cgroup share its limits.",
        DockerField(_HOST, "CgroupParent", varies=True),
        _DOCKER_ONLY,
        host_access="joins the host's cgroup {value}",  # it leaves the limits that the host sets for all containers
        opt_in=True,
    ),
    PlainKey(
        "cpu_shares",
        kinds.integer(0, MAX_CPU_SHARES),
        "The relative CPU weight; 1024 is normal.",
        DockerField(_HOST, "CpuShares"),
        _ANYWHERE,
        record=Resources,
    ),
    PlainKey(
        "cpuset",
        kinds.CPU_LIST,
        "The CPUs to run on, such as 0-3,8.",
        DockerField(_HOST, "CpusetCpus"),
        ProcessSupport(Need.DOCKER, hint="limit the task with cpus"),
        record=Resources,
    ),
    PlainKey(
        "cpu_rt_period",
        kinds.MICROSECONDS,
        "The period of the real-time scheduler, in microseconds or as a duration.",
        DockerField(_HOST, "CpuRealtimePeriod"),
        _DOCKER_ONLY,
    ),
    PlainKey(
        "cpu_rt_runtime",
        kinds.MICROSECONDS,
        "The real-time CPU time in each period, in microseconds or as a duration.",
        DockerField(_HOST, "CpuRealtimeRuntime"),
        _DOCKER_ONLY,
    ),
    PlainKey(
        "oom_score_adj",
        kinds.integer(-1000, 1000),
        "Adjusts how likely the kernel is to kill the container when memory runs out.",
        DockerField(_HOST, "OomScoreAdj"),
        ProcessSupport(Need.ROOT, "a negative {name}", when=lambda value: value < 0, condition="if negative"),
    ),
    PlainKey(
        "oom_kill_disable",
        kinds.FLAG,
        "If true, processes wait at the memory limit instead of being killed.",
        DockerField(_HOST, "OomKillDisable"),
        _DOCKER_ONLY,
    ),
    PlainKey(
        "storage_opt",
        kinds.OPTIONS,
        "Options of the storage driver, such as size.",
        DockerField(_HOST, "StorageOpt"),
        _DOCKER_ONLY,
    ),
)

OPT_IN_KEYS = tuple(key.name for key in PLAIN_KEYS if key.opt_in)


def unconfirmed_keys(service: ServiceDocument) -> list[str]:
    """Return the opt-in keys that a service sets without confirming them, which have no effect."""
    return [name for name in OPT_IN_KEYS if getattr(service, name) and name not in service.extension.confirm]


def stored_fields(service: ServiceDocument, record: type[ContainerSpec | Resources]) -> dict[str, Any]:
    """Return the fields of `record` that a service sets with plain keys."""
    ignored = unconfirmed_keys(service)
    return {
        key.field: key.kind.store(value)
        for key in PLAIN_KEYS
        if key.record is record and key.kind.is_set(value := getattr(service, key.name)) and key.name not in ignored
    }
