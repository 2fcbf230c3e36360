"""Table of every task setting and its observable effect on each executor.

The table in docs/specification/nodes.md is generated from it.

`tests/integration/keys` deploys the settings, one task per `group`, and checks their effects.
`tests/unit/agent/executor/test_key_table.py` checks that every spec field is covered and that the documentation matches.
"""

from __future__ import annotations

import os
from collections.abc import Mapping
from dataclasses import dataclass, field
from ipaddress import IPv4Address
from pathlib import Path
from typing import Any

from stackd.base.ids import BlobDigest
from stackd.base.time import SECOND, Duration
from stackd.spec.stack import (
    CredentialSpec,
    Device,
    FileRef,
    GenericResource,
    Healthcheck,
    LogDriver,
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Pool,
    Port,
    PublishMode,
    Resources,
    Ulimit,
)

OWN_ADDRESS = str(IPv4Address("127.64.0.0") + os.getpid())
"""The tests of both executors may publish the same port at the same time."""


@dataclass(frozen=True)
class Probe:
    """A shell command to run inside the task, and its expected output."""

    command: str
    output: str
    said: str


@dataclass(frozen=True)
class Inspect:
    """The expected value at a dotted path in the container's `docker inspect` output."""

    path: str
    value: Any


@dataclass(frozen=True)
class Network:
    """The expected value at a dotted path in `docker network inspect` for the task's network `shop_front`."""

    path: str
    value: Any


@dataclass(frozen=True)
class Planned:
    """The expected value of a field in the launch plan that the task's monitor process receives."""

    name: str
    value: Any
    said: str


@dataclass(frozen=True)
class Limit:
    """A file in the task's cgroup and its expected content, for cgroup v1 and v2."""

    file: str
    file_v2: str
    value: str
    value_v2: str


@dataclass(frozen=True)
class Refused:
    """The expected rejection of a task, with its error code."""

    code: str
    why: str


@dataclass(frozen=True)
class Since:
    """The expected effect of a task setting, where it depends on the Docker Engine API version."""

    api: tuple[int, int]
    then: Inspect
    before: Refused | Inspect


@dataclass(frozen=True)
class AsDocker:
    """Marks a task setting that has the same effect as on Docker, but one that a test cannot observe from outside."""

    said: str


@dataclass(frozen=True)
class Note:
    """A remark for a setting without a testable effect in the executor: which component applies it, or why it has no effect."""

    said: str


Effect = Probe | Inspect | Network | Planned | Limit | Refused | Since | AsDocker | Note


@dataclass(frozen=True)
class Key:
    """A task setting: its spec field, its stack file key, a sample value and the expected effect on each executor.

    Settings in the same group are deployed in one task. A setting that is rejected is deployed alone.
    """

    field: str
    written: str
    docker: Effect
    process: Effect
    container: Mapping[str, Any] = field(default_factory=dict)
    task: Mapping[str, Any] = field(default_factory=dict)
    network: Mapping[str, Any] = field(default_factory=dict)
    group: str = "all"

    def effect(self, executor: str) -> Effect:
        return self.docker if executor == "docker" else self.process


def both(effect: Effect) -> dict[str, Effect]:
    return {"docker": effect, "process": effect}


ENGINE = both(Note("handled by the managers, regardless of the executor"))
BIT = "b=$(grep CapBnd /proc/self/status | cut -f2); echo $((0x$b >> {bit} & 1))"
TEMPLATED = b'{{.Service.Name}} {{env "COLOUR"}} {{secret "key"}}'
NO_IMAGES = "images are not supported"
WINDOWS = "Windows only"

CONTENTS: Mapping[str, bytes] = {"d-motd": b"hello\n", "d-key": b"hunter2\n", "d-templated": TEMPLATED}
"""Contents of the configs and secrets, by digest."""


def keys(host: Path, architecture: str = "amd64") -> tuple[Key, ...]:
    """Return the table of settings. `host` is a directory on a shared mount that contains a file `given`."""
    return (
        *_program(),
        *_identity(),
        *_rights(architecture),
        *_mounts(host),
        *_files(),
        *_names(),
        *_task(),
        *_networks(),
        *_compose(),
    )


def _program() -> tuple[Key, ...]:
    timing = AsDocker("health check timing, applied as in Docker")
    check = Healthcheck(
        test=("CMD-SHELL", "echo yes > /dev/shm/checked"),
        interval_ns=Duration(SECOND // 10),
        timeout_ns=Duration(2 * SECOND),
        retries=3,
        start_period_ns=Duration(SECOND),
    )
    checked = Probe(
        "until test -s /dev/shm/checked; do sleep 0.05; done; cat /dev/shm/checked",
        "yes",
        "the health check runs inside the task",
    )
    eager = Healthcheck(test=("CMD", "true"), start_interval_ns=Duration(SECOND // 5))
    return (
        Key(
            "ContainerSpec.image",
            "image",
            Inspect("Config.Image", "busybox:1"),
            Note("not used by tasks that run on the [host's filesystem](#tasks-without-an-image)"),
        ),
        Key(
            "ContainerSpec.entrypoint",
            "entrypoint",
            Inspect("Config.Entrypoint", ["/bin/sh", "-c"]),
            Planned("argv.0", "/bin/sh", "the first arguments of the command line"),
        ),
        Key("ContainerSpec.command", "command", **both(Probe("echo $0", "word-of-the-command", "the command to run"))),
        Key(
            "ContainerSpec.env",
            "environment",
            **both(Probe("echo $COLOUR", "red", "environment")),
            container={"env": ("COLOUR=red",)},
        ),
        Key(
            "ContainerSpec.working_dir",
            "working_dir",
            **both(Probe("pwd", "/srv/place", "working directory, created if missing")),
            container={"working_dir": "/srv/place"},
        ),
        Key(
            "ContainerSpec.stop_signal",
            "stop_signal",
            Inspect("Config.StopSignal", "SIGUSR1"),
            Planned("stop_signal", 10, "the signal that asks the task to stop"),
            container={"stop_signal": "SIGUSR1"},
        ),
        Key(
            "ContainerSpec.stop_grace_ns",
            "stop_grace_period",
            Inspect("Config.StopTimeout", 7),
            Planned("stop_grace_seconds", 7.0, "time until SIGKILL"),
            container={"stop_grace_ns": Duration(7 * SECOND)},
        ),
        Key("ContainerSpec.healthcheck", "healthcheck", **both(checked), container={"healthcheck": check}, group="health"),
        Key("Healthcheck.test", "healthcheck.test", **both(checked), container={"healthcheck": check}, group="health"),
        Key(
            "Healthcheck.interval_ns",
            "healthcheck.interval",
            Inspect("Config.Healthcheck.Interval", SECOND // 10),
            timing,
            group="health",
        ),
        Key(
            "Healthcheck.timeout_ns",
            "healthcheck.timeout",
            Inspect("Config.Healthcheck.Timeout", 2 * SECOND),
            timing,
            group="health",
        ),
        Key("Healthcheck.retries", "healthcheck.retries", Inspect("Config.Healthcheck.Retries", 3), timing, group="health"),
        Key(
            "Healthcheck.start_period_ns",
            "healthcheck.start_period",
            Inspect("Config.Healthcheck.StartPeriod", SECOND),
            timing,
            group="health",
        ),
        Key(
            "Healthcheck.start_interval_ns",
            "healthcheck.start_interval",
            Since(
                (1, 44),
                Inspect("Config.Healthcheck.StartInterval", SECOND // 5),
                Inspect("Config.Healthcheck.Test", ["CMD", "true"]),  # stackd makes the first checks itself
            ),
            timing,
            container={"healthcheck": eager},
            group="eager",
        ),
        Key(
            "ContainerSpec.tty",
            "tty",
            **both(Probe("test -t 0 && test -t 1 && echo terminal", "terminal", "allocates a pseudoterminal")),
            container={"tty": True},
            group="terminal",
        ),
        Key(
            "ContainerSpec.stdin_open",
            "stdin_open",
            **both(Probe("sh -c 'timeout 0.2 cat' 2>/dev/null && echo ended || echo open", "open", "keeps stdin open")),
            container={"stdin_open": True},
            group="input",
        ),
        Key(
            "ContainerSpec.init",
            "init",
            Inspect("HostConfig.Init", False),
            Probe("echo $$", "1", "whether an init program is process 1"),
            container={"init": False},
            group="init",
        ),
    )


def _identity() -> tuple[Key, ...]:
    return (
        Key(
            "ContainerSpec.user",
            "user",
            **both(Probe("id -u", "1234", "user and group, by name or number")),
            container={"user": "1234:77"},
            group="user",
        ),
        Key(
            "ContainerSpec.groups",
            "group_add",
            **both(Probe("id -G", "77 4321", "supplementary groups")),
            container={"groups": ("4321",)},
            group="user",
        ),
        Key("ContainerSpec.hostname", "hostname", **both(Probe("hostname", "box", "host name")), container={"hostname": "box"}),
        Key(
            "ContainerSpec.labels",
            "labels",
            Inspect("Config.Labels.team", "shop"),
            AsDocker("kept in the task's record"),
            container={"labels": (("team", "shop"),)},
        ),
    )


def _rights(architecture: str) -> tuple[Key, ...]:
    device = Device(source="/dev/null", target="/dev/mine")
    writable = Probe(
        "test -w /proc/sys/kernel/hostname && echo open",
        "open",
        "all capabilities, the host's devices, and writable /proc and /sys",
    )
    return (
        Key(
            "ContainerSpec.read_only",
            "read_only",
            **both(Probe("touch /new /tmp/new 2>/dev/null || echo refused", "refused", "only volumes are writable")),
            container={"read_only": True},
            group="read-only",
        ),
        Key(
            "ContainerSpec.cap_add",
            "cap_add",
            **both(Probe(BIT.format(bit=12), "1", "capabilities")),
            container={"cap_add": ("CAP_NET_ADMIN",)},
        ),
        Key(
            "ContainerSpec.cap_drop",
            "cap_drop",
            **both(Probe(BIT.format(bit=13), "0", "capabilities")),
            container={"cap_drop": ("CAP_NET_RAW",)},
        ),
        Key(
            "ContainerSpec.privileged",
            "privileged",
            Inspect("HostConfig.Privileged", True),
            writable,
            container={"privileged": True},
            group="privileged",
        ),
        Key(
            "ContainerSpec.devices",
            "devices",
            **both(Probe("test -c /dev/mine && echo device", "device", "device files")),
            container={"devices": (device,)},
        ),
        Key(
            "Device.source",
            "devices",
            **both(Probe("cat /dev/mine", "", "device files")),
            container={"devices": (device,)},
        ),
        Key(
            "Device.target",
            "devices",
            **both(Probe("ls /dev/mine", "/dev/mine", "device files")),
            container={"devices": (device,)},
        ),
        Key(
            "Device.permissions",
            "devices (permissions)",
            Inspect("HostConfig.Devices.0.CgroupPermissions", "r"),
            Refused("agent.process.unsupported", "any value other than `rwm`"),
            container={"devices": (Device(source="/dev/zero", target="/dev/other", permissions="r"),)},
            group="device",
        ),
        Key(
            "ContainerSpec.sysctls",
            "sysctls",
            **both(Probe("cat /proc/sys/net/ipv4/ip_unprivileged_port_start", "99", "namespaced kernel parameters")),
            container={"sysctls": (("net.ipv4.ip_unprivileged_port_start", "99"),)},
        ),
        Key(
            "ContainerSpec.ulimits",
            "ulimits",
            **both(Probe("ulimit -n", "123", "resource limits")),
            container={"ulimits": (Ulimit(name="nofile", soft=123, hard=456),)},
        ),
        Key("Ulimit.name", "ulimits", **both(Probe("ulimit -n", "123", "resource limits"))),
        Key("Ulimit.soft", "ulimits", **both(Probe("ulimit -S -n", "123", "resource limits"))),
        Key("Ulimit.hard", "ulimits", **both(Probe("ulimit -H -n", "456", "resource limits"))),
        Key(
            "ContainerSpec.shm_size_bytes",
            "shm_size",
            **both(Probe("grep -o ' /dev/shm .*size=[0-9]*k' /proc/mounts | grep -o '[0-9]*k'", "32768k", "size of /dev/shm")),
            container={"shm_size_bytes": 32 << 20},
        ),
        Key(
            "ContainerSpec.oom_score_adj",
            "oom_score_adj",
            **both(Probe("cat /proc/self/oom_score_adj", "77", "OOM killer score adjustment")),
            container={"oom_score_adj": 77},
        ),
        Key(
            "ContainerSpec.security_options",
            "security_opt",
            Inspect("HostConfig.SecurityOpt", ["no-new-privileges:true"]),
            Probe(
                "grep NoNewPrivs /proc/self/status | cut -f2",
                "1",
                "`no-new-privileges`, `apparmor`, `seccomp=builtin` and `seccomp=unconfined`; other options are refused",
            ),
            container={"security_options": ("no-new-privileges:true",)},
        ),
        Key(
            "ContainerSpec.runtime",
            "runtime",
            Inspect("HostConfig.Runtime", "runc"),
            Refused("agent.process.unsupported", "needs Docker Engine"),
            container={"runtime": "runc"},
            group="runtime",
        ),
        Key(
            "ContainerSpec.platform",
            "platform",
            Inspect("Platform", "linux"),
            Note("must match the node's platform"),
            container={"platform": f"linux/{architecture}"},
        ),
        Key(
            "ContainerSpec.pull_policy",
            "pull_policy",
            Refused("agent.docker.image", "`never`, if the image is not on the node"),
            Note("`always` and intervals are only valid for tasks that run an image"),
            container={"image": "absent:1", "pull_policy": "never"},
            group="pull",
        ),
        Key(
            "ContainerSpec.isolation",
            "isolation",
            Refused("agent.docker.create", WINDOWS),
            Refused("agent.process.unsupported", WINDOWS),
            container={"isolation": "hyperv"},
            group="isolation",
        ),
        Key(
            "ContainerSpec.credentials",
            "credential_spec",
            Refused("agent.docker.unsupported", WINDOWS),
            Refused("agent.process.unsupported", WINDOWS),
            container={"credentials": CredentialSpec(file="c.json")},
            group="credentials",
        ),
        *(
            Key(
                f"CredentialSpec.{name}",
                f"credential_spec.{name}",
                Refused("agent.docker.unsupported", WINDOWS),
                Refused("agent.process.unsupported", WINDOWS),
                container={"credentials": CredentialSpec(**{name: "c"})},
                group=name,
            )
            for name in ("file", "registry", "config")
        ),
    )


def _mounts(host: Path) -> tuple[Key, ...]:
    bind = Mount(type=MountType.BIND, source=str(host), target="/m/bind")
    fixed = Mount(type=MountType.BIND, source=str(host), target="/m/fixed", read_only=True)
    named = Mount(type=MountType.VOLUME, source="shop_keys", target="/m/volume", labels=(("a", "b"),))
    plain = Mount(type=MountType.VOLUME, source="shop_plain", target="/m/plain", no_copy=True)
    memory = Mount(type=MountType.TMPFS, target="/m/memory", size_bytes=1 << 20, tmpfs_mode=0o750)
    slave = Mount(type=MountType.BIND, source=str(host), target="/m/slave", propagation="rslave")
    cached = Mount(type=MountType.BIND, source=str(host), target="/m/cached", consistency="cached")
    brought = Mount(type=MountType.BIND, source=str(host), target="/m/brought", read_only=True, content="a1" * 32)
    made = Mount(type=MountType.BIND, source=str(host / "made"), target="/m/made", create_host_path=True)
    driven = Mount(
        type=MountType.VOLUME,
        source="shop_driven",
        target="/m/driven",
        driver="local",
        driver_options=(("type", "tmpfs"), ("device", "tmpfs")),
    )
    inner = Mount(type=MountType.VOLUME, source="shop_plain", target="/m/inner", subpath="inside")
    image = Mount(type=MountType.IMAGE, source="busybox:1", target="/m/image")
    given = Probe("cat /m/bind/given", "given", "mounted")
    unsupported = Refused("agent.process.unsupported", "only bind mounts, local volumes and tmpfs are supported")
    driver = Refused("agent.process.volume_driver", "only the local driver without options is supported")
    return (
        Key("ContainerSpec.mounts", "volumes", **both(given), container={"mounts": (bind,)}),
        Key("Mount.type", "volumes: bind", **both(given)),
        Key(
            "Mount.type",
            "volumes: volume",
            **both(Probe("touch /m/volume/x && echo written", "written", "a local volume on the node")),
        ),
        Key(
            "Mount.type",
            "volumes: tmpfs",
            **both(Probe("grep -c ' /m/memory tmpfs' /proc/mounts", "1", "an in-memory filesystem")),
        ),
        Key(
            "Mount.type",
            "volumes: npipe",
            Refused("agent.docker.create", WINDOWS),
            unsupported,
            container={"mounts": (Mount(type=MountType.NPIPE, source="x", target="/m/x"),)},
            group="npipe",
        ),
        Key(
            "Mount.type",
            "volumes: cluster",
            Refused("agent.docker.unsupported", "Docker supports cluster volumes only in Swarm mode"),
            unsupported,
            container={"mounts": (Mount(type=MountType.CLUSTER, source="x", target="/m/x"),)},
            group="cluster",
        ),
        Key(
            "Mount.type",
            "volumes: image",
            Since(
                (1, 48),
                Inspect("HostConfig.Mounts.0.Type", "image"),
                Refused("agent.docker.unsupported", "the Docker API version is too old"),
            ),
            unsupported,
            container={"mounts": (image,)},
            group="image",
        ),
        Key("Mount.source", "volumes.source", **both(given)),
        Key("Mount.target", "volumes.target", **both(Probe("ls -d /m/bind", "/m/bind", "the mount point"))),
        Key(
            "Mount.read_only",
            "volumes.read_only",
            **both(Probe("touch /m/fixed/x 2>/dev/null || echo refused", "refused", "the mount is read-only")),
            container={"mounts": (fixed,)},
        ),
        Key(
            "Mount.content",
            "volumes: ./FOLDER in git",
            **both(Probe("cat /m/brought/given", "given", "downloaded from a manager and mounted")),
            container={"mounts": (brought,)},
        ),
        Key(
            "Mount.labels",
            "volumes: volume labels",
            Inspect("HostConfig.Mounts.=/m/volume.VolumeOptions.Labels", {"a": "b"}),
            AsDocker("stored next to the volume's data"),
            container={"mounts": (named,)},
        ),
        Key(
            "Mount.no_copy",
            "volumes.volume.nocopy",
            Inspect("HostConfig.Mounts.=/m/plain.VolumeOptions.NoCopy", True),
            AsDocker("disables populating a new volume from the image"),
            container={"mounts": (plain,)},
        ),
        Key(
            "Mount.size_bytes",
            "volumes.tmpfs.size",
            **both(Probe("grep ' /m/memory ' /proc/mounts | grep -o 'size=[0-9]*k'", "size=1024k", "size of the tmpfs")),
            container={"mounts": (memory,)},
        ),
        Key(
            "Mount.tmpfs_mode",
            "volumes.tmpfs.mode",
            **both(Probe("stat -c %a /m/memory", "750", "file mode of the tmpfs root")),
        ),
        Key(
            "Mount.propagation",
            "volumes.bind.propagation",
            **both(Probe("grep -c ' /m/slave .* master:' /proc/self/mountinfo", "1", "mount propagation")),
            container={"mounts": (slave,)},
        ),
        Key(
            "Mount.consistency",
            "volumes.consistency",
            Inspect("HostConfig.Mounts.=/m/cached.Consistency", "cached"),
            AsDocker("has no effect on Linux"),
            container={"mounts": (cached,)},
        ),
        Key(
            "Mount.create_host_path",
            "volumes.bind.create_host_path",
            **both(Probe("test -d /m/made && echo made", "made", "the bind source is created if missing")),
            container={"mounts": (made,)},
        ),
        Key(
            "Mount.relabel",
            "volumes (`:z`, `:Z`)",
            Inspect("HostConfig.Binds", [f"{host}/labelled:/m/labelled:z"]),
            Note("has no effect, because tasks get no SELinux label"),
            container={
                "mounts": (
                    Mount(
                        type=MountType.BIND, source=f"{host}/labelled", target="/m/labelled", create_host_path=True, relabel="z"
                    ),
                )
            },
            group="relabel",
        ),
        Key(
            "Mount.driver",
            "volume driver",
            Inspect("HostConfig.Mounts.0.VolumeOptions.DriverConfig.Name", "local"),
            driver,
            container={"mounts": (driven,)},
            group="driver",
        ),
        Key(
            "Mount.driver_options",
            "volume driver_opts",
            Inspect("HostConfig.Mounts.0.VolumeOptions.DriverConfig.Options.type", "tmpfs"),
            driver,
            container={"mounts": (driven,)},
            group="driver",
        ),
        Key(
            "Mount.subpath",
            "volumes.volume.subpath",
            Since(
                (1, 45),
                Inspect("HostConfig.Mounts.=/m/inner.VolumeOptions.Subpath", "inside"),
                Refused("agent.docker.unsupported", "the Docker API version is too old"),
            ),
            Probe("ls -d /m/inner && ls /m/inner", "/m/inner\nmark", "a subdirectory of the volume"),
            container={"mounts": (inner,)},
            group="subpath",
        ),
    )


def _files() -> tuple[Key, ...]:
    motd = FileRef(source="motd", target="/etc/motd", digest=BlobDigest("d-motd"), uid="12", gid="34", mode=0o440)
    filled = FileRef(source="filled", target="/etc/filled", digest=BlobDigest("d-templated"), template="golang")
    key = FileRef(source="key", target="key", digest=BlobDigest("d-key"), mode=0o400)
    variable = FileRef(source="var", target="var", digest=BlobDigest("d-key"), variable="${PASSWORD@.env.enc}")
    return (
        Key(
            "ContainerSpec.configs",
            "configs",
            **both(Probe("cat /etc/motd", "hello", "a read-only file")),
            container={"configs": (motd, filled)},
        ),
        Key(
            "ContainerSpec.secrets",
            "secrets",
            **both(Probe("cat /run/secrets/key", "hunter2", "a read-only file in memory")),
            container={"secrets": (key,)},
        ),
        Key(
            "FileRef.variable",
            "${NAME} from .env.enc",
            **both(Probe("echo $PASSWORD", "hunter2", "the value is filled in on the node")),
            container={"env": (f"PASSWORD={variable.variable}",), "secrets": (variable,)},
            group="variables",
        ),
        Key("FileRef.source", "configs.source", **both(Probe("cat /etc/motd", "hello", "the config to mount"))),
        Key("FileRef.target", "configs.target", **both(Probe("ls /etc/motd", "/etc/motd", "path of the file in the task"))),
        Key("FileRef.uid", "configs.uid", **both(Probe("stat -c %u /etc/motd", "12", "owner"))),
        Key("FileRef.gid", "configs.gid", **both(Probe("stat -c %g /etc/motd", "34", "group"))),
        Key("FileRef.mode", "configs.mode", **both(Probe("stat -c %a /etc/motd", "440", "mode"))),
        Key("FileRef.digest", "configs.file", **both(Probe("cat /etc/motd", "hello", "content"))),
        Key(
            "FileRef.template",
            "template_driver",
            **both(Probe("cat /etc/filled", "shop_web red hunter2", "the template is rendered on the node")),
        ),
    )


def _names() -> tuple[Key, ...]:
    return (
        Key(
            "ContainerSpec.hosts",
            "extra_hosts",
            **both(Probe("grep elsewhere /etc/hosts | tr -s ' \\t' ' '", "10.1.2.3 elsewhere", "lines of /etc/hosts")),
            container={"hosts": ("10.1.2.3 elsewhere",)},
        ),
        Key(
            "ContainerSpec.dns_servers",
            "dns",
            **both(Probe("grep nameserver /etc/resolv.conf", "nameserver 10.9.8.7", "/etc/resolv.conf")),
            container={"dns_servers": ("10.9.8.7",)},
        ),
        Key(
            "ContainerSpec.dns_search",
            "dns_search",
            **both(Probe("grep search /etc/resolv.conf", "search example.org", "/etc/resolv.conf")),
            container={"dns_search": ("example.org",)},
        ),
        Key(
            "ContainerSpec.dns_options",
            "dns_opt",
            **both(Probe("grep options /etc/resolv.conf", "options ndots:3", "/etc/resolv.conf")),
            container={"dns_options": ("ndots:3",)},
        ),
    )


def _task() -> tuple[Key, ...]:
    limits = Resources(nano_cpus=500_000_000, memory_bytes=64 << 20, pids=50)
    reserved = Resources(nano_cpus=100, memory_bytes=32 << 20, generic=(GenericResource(kind="gpu", amount=1),))
    given = Probe("echo $DOCKER_RESOURCE_GPU", "gpu-7", "assigned resources are passed as environment variables")
    scheduler = AsDocker("used by the scheduler")
    logged = LogDriver(name="json-file", options=(("max-file", "2"), ("max-size", "5m")))
    port = Port(target=80, published=18_080, protocol="tcp", host_ip=OWN_ADDRESS, mode=PublishMode.HOST)
    binding = {"HostIp": OWN_ADDRESS, "HostPort": "18080"}
    forwarded = Planned("ports.0.number", 18_080, "forwarded from the node")
    return (
        Key("TaskSpec.container", "services", **both(Note("see the other rows of this table"))),
        Key(
            "TaskSpec.limits",
            "deploy.resources.limits",
            Inspect("HostConfig.Memory", 64 << 20),
            Limit("memory.limit_in_bytes", "memory.max", str(64 << 20), str(64 << 20)),
            task={"limits": limits},
        ),
        Key(
            "Resources.nano_cpus",
            "deploy.resources.limits.cpus",
            Inspect("HostConfig.NanoCpus", 500_000_000),
            Limit("cpu.cfs_quota_us", "cpu.max", "50000", "50000 100000"),
        ),
        Key(
            "Resources.memory_bytes",
            "deploy.resources.limits.memory",
            Inspect("HostConfig.Memory", 64 << 20),
            Limit("memory.limit_in_bytes", "memory.max", str(64 << 20), str(64 << 20)),
        ),
        Key(
            "Resources.pids",
            "deploy.resources.limits.pids",
            Inspect("HostConfig.PidsLimit", 50),
            Limit("pids.max", "pids.max", "50", "50"),
        ),
        Key(
            "TaskSpec.reservations",
            "deploy.resources.reservations",
            Inspect("HostConfig.MemoryReservation", 32 << 20),
            scheduler,
            task={"reservations": reserved},
        ),
        Key("Resources.generic", "deploy.resources.reservations.generic_resources", **both(given)),
        *(Key(f"GenericResource.{name}", "generic_resources", **both(given)) for name in ("kind", "amount", "names")),
        Key("TaskSpec.restart", "deploy.restart_policy", **ENGINE),
        Key("TaskSpec.placement", "deploy.placement", **ENGINE),
        Key(
            "TaskSpec.lifecycle",
            "x-stackd.dialect",
            **both(Note("selects the rules for anonymous volumes and unhealthy tasks")),
        ),
        Key("TaskSpec.unhealthy", "x-stackd.unhealthy", **both(Note("`keep` leaves an unhealthy task running"))),
        Key("TaskSpec.force", "(forced updates)", **ENGINE),
        Key(
            "TaskSpec.drain_time_ns",
            "x-stackd.drain_time",
            **both(Note("maximum time that open connections delay the stop signal")),
        ),
        Key(
            "NetworkSpec.ipam_options",
            "(`docker network create --ipam-opt`)",
            **both(Note("passed to the IPAM driver of a node-local network; the default driver has no options")),
        ),
        Key(
            "TaskSpec.docker_socket",
            "x-stackd.docker_socket",
            **both(Note("with `cluster`, a mount of `/var/run/docker.sock` leads to stackd's Docker-compatible API")),
        ),
        Key(
            "TaskSpec.fence",
            "x-stackd.fence",
            **both(Note("the task is stopped when the node is disconnected for longer than its lease")),
        ),
        Key(
            "TaskSpec.executor",
            "x-stackd.executor",
            **both(Refused("agent.executor.other", "if it names a different executor")),
            task={"executor": "other"},
            group="executor",
        ),
        Key(
            "TaskSpec.ports",
            "ports",
            Inspect("HostConfig.PortBindings.80/tcp", [binding]),
            forwarded,
            task={"ports": (port,)},
        ),
        Key(
            "Port.target",
            "ports.target",
            Inspect("HostConfig.PortBindings.80/tcp", [binding]),
            forwarded,
        ),
        Key(
            "Port.published",
            "ports.published",
            Inspect("HostConfig.PortBindings.80/tcp", [binding]),
            forwarded,
        ),
        Key(
            "Port.protocol",
            "ports.protocol",
            Inspect("HostConfig.PortBindings.80/tcp", [binding]),
            Planned("ports.0.protocol", "tcp", "TCP or UDP"),
        ),
        Key(
            "Port.host_ip",
            "ports.host_ip",
            Inspect("HostConfig.PortBindings.80/tcp", [binding]),
            Planned("ports.0.host_ip", OWN_ADDRESS, "the port is published only on this address"),
        ),
        Key(
            "Port.mode",
            "ports.mode",
            **both(Note("`ingress`: shared by the service's tasks on the node; `host`: exclusive to one task")),
        ),
        Key(
            "TaskSpec.log",
            "logging",
            Inspect("HostConfig.LogConfig.Type", "json-file"),
            Planned("log_files", 2, "json-file, local and none"),
            task={"log": logged},
        ),
        Key(
            "LogDriver.name",
            "logging.driver",
            Inspect("HostConfig.LogConfig.Type", "syslog"),
            Refused("agent.process.log_driver", "drivers other than json-file, local and none"),
            task={"log": LogDriver(name="syslog", options=(("syslog-address", "udp://127.0.0.1:9"),))},
            group="log",
        ),
        Key(
            "LogDriver.options",
            "logging.options",
            Inspect("HostConfig.LogConfig.Config", {"max-file": "2", "max-size": "5m"}),
            Planned("log_bytes", 5 << 20, "max-size and max-file; others are refused"),
        ),
    )


def _networks() -> tuple[Key, ...]:
    front = NetworkAttachment(network="shop_front", aliases=("web",), driver_options=())
    task = {"networks": (front,)}
    fixed = NetworkAttachment(network="shop_front", addresses=("10.117.3.9",))
    options = NetworkAttachment(network="shop_front", driver_options=(("a", "b"),))
    refused = Refused("agent.process.network", "on a service's network attachment")
    given = Probe("ip -o -4 address show eth1 | awk '{print $4}'", "10.117.3.9/24", "the address of `eth1`")
    here = {"task": task, "group": "network"}
    alone = NetworkSpec(
        name="shop_front", pools=(Pool(subnet="10.117.3.0/24", gateway="10.117.3.1", ip_range="10.117.3.0/28"),)
    )
    pool = {"subnet": "10.117.3.0/24", "gateway": "10.117.3.1", "ip_range": "10.117.3.0/28"}
    return (
        Key(
            "TaskSpec.networks",
            "networks",
            Inspect("NetworkSettings.Networks.=stackd-*-shop_front.NetworkID", ...),
            Probe("ls /sys/class/net | xargs", "eth0 eth1 lo", "one interface per network, in addition to `eth0`"),
            **here,
        ),
        Key(
            "NetworkAttachment.network",
            "networks",
            Inspect("NetworkSettings.Networks.=stackd-*-shop_front.NetworkID", ...),
            AsDocker("determines which tasks resolve each other by name"),
            **here,
        ),
        Key(
            "NetworkAttachment.aliases",
            "networks.aliases",
            **both(Note("additional DNS names of the service")),
            **here,
        ),
        Key(
            "NetworkAttachment.addresses",
            "(fixed addresses)",
            Inspect("NetworkSettings.Networks.=stackd-*-shop_front.IPAddress", "10.117.3.9"),
            given,
            task={"networks": (fixed,)},
            network={"pools": alone.pools},
            group="address",
        ),
        Key(
            "NetworkAttachment.driver_options",
            "networks.driver_opts",
            Inspect("NetworkSettings.Networks.=stackd-*-shop_front.DriverOpts", {"a": "b"}),
            refused,
            task={"networks": (options,)},
            group="driver-options",
        ),
        Key(
            "NetworkSpec.name",
            "networks.name",
            Network("Labels.stackd.network", "shop_front"),
            AsDocker("determines which tasks resolve each other by name"),
            **here,
        ),
        Key(
            "NetworkSpec.driver",
            "networks.driver",
            Network("Driver", "bridge"),
            Note("overlay and bridge; others are refused"),
            **here,
        ),
        Key(
            "NetworkSpec.driver_options",
            "networks.driver_opts",
            Network("Options", {"com.docker.network.driver.mtu": "1400"}),
            Note("bridge options on a top-level network have no effect"),
            network={"driver_options": (("com.docker.network.driver.mtu", "1400"), ("encrypted", "true"))},
            **here,
        ),
        Key(
            "NetworkSpec.internal",
            "networks.internal",
            Network("Internal", True),
            AsDocker("no default route"),
            network={"internal": True},
            task=task,
            group="internal",
        ),
        Key("NetworkSpec.attachable", "networks.attachable", **ENGINE),
        Key(
            "NetworkSpec.ipv6",
            "networks.enable_ipv6",
            Network("EnableIPv6", True),
            Probe("ip -o -6 address show eth1 scope global | awk '{print $4}'", "fd00:117::9/64", "an IPv6 address on `eth1`"),
            network={"ipv6": True},
            task=task,
            group="ipv6",
        ),
        Key(
            "NetworkSpec.ipam_driver", "networks.ipam.driver", Network("IPAM.Driver", "default"), Note("`default` only"), **here
        ),
        Key(
            "NetworkSpec.pools",
            "networks.ipam.config",
            Network("IPAM.Config.0.Subnet", "10.117.3.0/24"),
            given,
            network={"pools": alone.pools},
            task=task,
            group="pools",
        ),
        *(
            Key(
                f"Pool.{name}",
                f"networks.ipam.config.{name}",
                Network(f"IPAM.Config.0.{told}", pool[name]),
                given if name == "subnet" else AsDocker("applied by the managers when they allocate addresses"),
                network={"pools": alone.pools},
                task=task,
                group="pools",
            )
            for name, told in (("subnet", "Subnet"), ("gateway", "Gateway"), ("ip_range", "IPRange"))
        ),
        Key(
            "NetworkSpec.labels",
            "networks.labels",
            Network("Labels.team", "shop"),
            Note("no effect"),
            network={"labels": (("team", "shop"),)},
            **here,
        ),
    )


def _compose() -> tuple[Key, ...]:
    """Return the settings that only Compose has, not Swarm."""
    needs_docker = Refused("agent.process.unsupported", "needs Docker Engine")
    owned = Mount(type=MountType.TMPFS, target="/m/owned", tmpfs_mode=0o770, tmpfs_options=("exec", "gid=34", "uid=12"))
    limits = Resources(memory_bytes=64 << 20, memory_swap_bytes=96 << 20, cpu_shares=512)
    return (
        Key(
            "Mount.tmpfs_options",
            "tmpfs",
            **both(Probe("stat -c %u:%g /m/owned", "12:34", "mount options")),
            container={"mounts": (owned,)},
        ),
        Key(
            "Resources.cpu_shares",
            "cpu_shares",
            Inspect("HostConfig.CpuShares", 512),
            Limit("cpu.shares", "cpu.weight", "512", "20"),
            task={"limits": limits},
            group="shares",
        ),
        Key(
            "Resources.memory_swap_bytes",
            "memswap_limit",
            AsDocker("needs swap accounting in the kernel"),
            AsDocker("needs swap accounting in the kernel"),
            group="shares",
        ),
        Key(
            "Resources.cpuset",
            "cpuset",
            Inspect("HostConfig.CpusetCpus", "0"),
            needs_docker,
            task={"limits": Resources(cpuset="0")},
            group="cpuset",
        ),
        Key(
            "ContainerSpec.cgroup_parent",
            "cgroup_parent",
            Inspect("HostConfig.CgroupParent", "batch.slice"),
            needs_docker,
            container={"cgroup_parent": "batch.slice"},
            group="cgroup_parent",
        ),
        Key(
            "ContainerSpec.host_namespaces",
            "pid, ipc, uts, cgroup: host",
            Inspect("HostConfig.IpcMode", "host"),
            needs_docker,
            container={"host_namespaces": ("ipc",)},
            group="namespaces",
        ),
        Key(
            "ContainerSpec.device_requests",
            "gpus, CDI devices",
            Note("passed to the device driver"),
            Note("refused: needs Docker Engine"),
        ),
        Key(
            "ContainerSpec.device_cgroup_rules",
            "device_cgroup_rules",
            Inspect("HostConfig.DeviceCgroupRules", ["c 189:* rmw"]),
            Note("yes, for tasks with an image"),
            container={"device_cgroup_rules": ("c 189:* rmw",)},
            group="shares",
        ),
        Key(
            "ContainerSpec.annotations",
            "annotations",
            Since(
                (1, 43),
                Inspect("HostConfig.Annotations", {"team": "shop"}),
                Refused("agent.docker.unsupported", "the Docker API version is too old"),
            ),
            Note("no effect"),
            container={"annotations": (("team", "shop"),)},
            group="annotations",
        ),
        *(
            Key(f"ContainerSpec.{name}", name, Note("if the host supports it"), Note("refused: needs Docker Engine"))
            for name in ("blkio_config", "cpu_rt_period", "cpu_rt_runtime", "oom_kill_disable", "storage_opt")
        ),
        Key("ContainerSpec.umask", "umask", Note("from Docker Engine 29.8; refused before"), Note("applied")),
        Key(
            "ContainerSpec.domainname",
            "domainname",
            **both(Probe("grep -o 'mail.example.org' /etc/hosts", "mail.example.org", "the fully qualified name")),
            container={"hostname": "mail", "domainname": "example.org"},
            group="domain",
        ),
        Key(
            "NetworkAttachment.mac_address",
            "mac_address",
            Probe("cat /sys/class/net/eth0/address", "02:00:00:aa:bb:cc", "the MAC address"),
            Note("no effect"),
            task={"networks": (NetworkAttachment(network="bridge", mac_address="02:00:00:aa:bb:cc"),)},
            group="mac",
        ),
        Key("TaskSpec.network_of", "network_mode: service", **both(AsDocker("needs a second task"))),
        Key("Mount.seeded_from", "volumes: writable ./FOLDER in git", **both(Note("the agent fills the volume"))),
        Key("TaskSpec.prefer_git", "x-stackd.volumes.prefer_git", **both(Note("the agent replaces these files in the volume"))),
        Key("Pool.aux_addresses", "networks.ipam.config.aux_addresses", **both(Note("never assigned to tasks"))),
    )


def render_table(table: tuple[Key, ...]) -> str:
    """Render the Markdown table for docs/specification/nodes.md: the keys that differ between the executors."""
    alike: dict[tuple[str, str], list[str]] = {}
    for written in dict.fromkeys(key.written for key in table):
        rows = [key for key in table if key.written == written]
        docker, process = (
            "; ".join(dict.fromkeys(_describe(key.effect(name)) for key in rows)) for name in ("docker", "process")
        )
        if (docker, process) != ("yes", "yes") and any(key.docker != key.process for key in rows):
            alike.setdefault((docker, process), []).append(written)
    lines = (f"| {_codes(keys)} | {docker} | {process} |" for (docker, process), keys in alike.items())
    return "\n".join(("| key | Docker | process |", "|---|---|---|", *lines)) + "\n"


def _describe(effect: Effect) -> str:
    match effect:
        case Refused():
            return f"refused: {effect.why}"
        case Since(before=Inspect()):
            return "yes"
        case Since():
            return f"API {effect.api[0]}.{effect.api[1]} or later"
        case Note():
            return effect.said
        case _:
            return "yes"


def _codes(keys: list[str]) -> str:
    """Format stack file keys as a list of Markdown code spans, omitting any key whose parent is also listed."""
    return ", ".join(f"`{key}`" for key in keys if key.rpartition(".")[0] not in keys)
