"""Translates the spec of a task run without Docker into its runtime configuration. The module `unsupported` rejects the
settings that cannot be translated.

The only I/O is reading host files that become part of the configuration (hosts, resolv.conf).
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.exit_status import stop_signal
from stackd.agent.executor.health import resolve_health_check
from stackd.agent.executor.lifecycle import service_names
from stackd.agent.executor.monitor.plan import DevicePlan, FilePlan, MonitorPlan, MountPlan, PortPlan, PrivilegesPlan
from stackd.agent.executor.network.hosts_files import (
    build_resolv_conf,
    host_resolv_conf,
    own_names,
    stackd_resolv_conf,
    static_hosts,
)
from stackd.agent.executor.process.containers import LINK
from stackd.agent.executor.process.plan.apparmor import profile_of
from stackd.agent.executor.process.plan.masked_paths import HomeMask, masked_credential_files
from stackd.agent.executor.process.plan.privileges import capabilities_of, privileges_of, sysctls_of, uses_seccomp
from stackd.agent.executor.process.plan.rootless import may_isolate
from stackd.agent.executor.process.plan.seccomp import compile_seccomp_filter
from stackd.agent.executor.process.plan.system_paths import account_files, is_confined, visible_paths
from stackd.agent.executor.process.plan.unsupported import host_network
from stackd.agent.executor.task_dir import HOSTS_FILE
from stackd.agent.executor.templates import render_file
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import SECOND
from stackd.engine.state.values import NodeDescription
from stackd.net.dns.sockets import ADDRESS
from stackd.net.ports.backend import PortBackend
from stackd.spec.stack import ContainerSpec, FileRef, LogDriver, Mount, MountType, PublishMode, TaskSpec
from stackd.util.pinned_code import read_installed

DEFAULT_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
"""Docker's default PATH, for images that don't set one."""

HOST_ROOT = "/"
"""The host's root directory. It is the overlayfs lower layer of tasks that have neither an image nor a root directory of their
own.
"""


LOG_BYTES, LOG_FILES = 10_000_000, 3
"""Default size of a log file, and default number of log files per task."""


@dataclass(frozen=True, slots=True)
class TaskAllocation:
    """Host resources allocated to a task.

    - `lower`: overlay lower directory of the root filesystem.
    - `layers`: image layers to use instead of `lower`, topmost first.
    - `volumes`: directory that contains the named volumes.
    - `address`: the task's IP address; "" with the `host` or `none` network.
    - `gateway`: the host's address as seen from the task.
    - `publishing`: the backend for published ports.
    - `uses_embedded_dns`: the task uses stackd's embedded DNS server.
    - `rootless`: the daemon is not root, so the task runs in a user namespace.
    - `container`: the directory of the container that the task has taken over, if any.
    """

    directory: Path
    lower: str
    volumes: Path
    hidden: Path
    isolated: bool
    address: str = ""
    gateway: str = ""
    publishing: PortBackend = PortBackend(None)
    limit_groups: tuple[str, ...] = ()
    outer_groups: tuple[str, ...] = ()
    device_groups: tuple[str, ...] = ()
    oom_counter: str = ""
    layers: tuple[str, ...] = ()
    uses_embedded_dns: bool = False
    rootless: bool = False
    container: Path | None = None

    @property
    def files(self) -> Path:
        """Return the directory that has the task's `home` and `volumes`."""
        return self.container or self.directory


def make_plan(context: TaskContext, node: NodeDescription, allocation: TaskAllocation) -> MonitorPlan:
    """Build the runtime configuration (command, mounts, files, privileges) of a task run without Docker. Its templates must be
    expanded, and it must have passed `check_supported`.

    Raises TaskFault, with Retry.LATER if a config or secret has not arrived yet.
    """
    spec = context.spec
    container = spec.container
    hostname = hostname_of(context, node)
    check = resolve_health_check(container.healthcheck)
    log_bytes, log_files = _log_size(spec.log)
    configs = [_file(context, node, ref, "/") for ref in container.configs]
    secrets = [_file(context, node, ref, "/run/secrets/") for ref in container.secrets]
    mounts = [_mount(mount, number, allocation) for number, mount in enumerate(container.mounts)]
    env = task_environment(container, hostname if allocation.isolated else "", on_host=allocation.lower == HOST_ROOT)
    on_host = allocation.isolated and allocation.lower == HOST_ROOT
    emptied, shown, host_files = _host_view(context, env) if on_host else ((), (), ())
    init = _init_program() if container.init and allocation.layers else None
    argv = (*(container.entrypoint or ()), *(container.command or ()))
    probe = check.argv if check else ()
    return MonitorPlan(
        argv=argv,
        secret_programs=tuple(program for program in (*argv[:1], *probe[:1]) if _has_secret(context, program)),
        env=env,
        working_dir=container.working_dir or _default_directory(allocation),
        isolated=allocation.isolated,
        rootless=allocation.rootless,
        user=container.user,
        hostname=hostname,
        lower=allocation.lower,
        layers=allocation.layers,
        hidden=str(allocation.hidden),
        emptied=emptied,
        shown=shown,
        etc=(*_network_files(container, allocation, hostname), *host_files) if allocation.isolated else (),
        files=(*configs, *secrets, *([init] if init else [])),
        mounts=(*_hosts_mount(container, allocation), *mounts),
        ports=_ports(spec, allocation),
        probe=probe,
        outer_groups=allocation.outer_groups,
        limit_groups=allocation.limit_groups,
        device_groups=allocation.device_groups,
        oom_counter=allocation.oom_counter,
        stop_signal=stop_signal(container.stop_signal),
        stop_grace_seconds=container.stop_grace_ns / SECOND,
        log_bytes=log_bytes,
        log_files=log_files,
        cpus=spec.limits.nano_cpus / 1e9,
        rights=resolve_privileges(container, isolated=allocation.isolated, has_image=bool(allocation.layers)),
        devices=tuple(DevicePlan(device.source, device.target) for device in container.devices),
        sysctls=sysctls_of(container.sysctls, host_network=host_network(spec)),
        shm_bytes=container.shm_size_bytes,
        read_only=container.read_only,
        host_network=host_network(spec),
        terminal=container.tty,
        stdin_open=container.stdin_open,
        attached=container.attached,
        is_process_1=init is not None or container.init is False or (container.init is None and bool(allocation.layers)),
        init_path=init.target if init else "",
        checks_program=context.assignment.checks_program,
        container=LINK if allocation.container else "",
        is_volatile=allocation.container is None and not may_keep_container(context),
    )


def may_keep_container(context: TaskContext) -> bool:
    """Return True if another task may get this one's files. Any lasting service may turn out to have data."""
    return bool(context.assignment.layer_owner or context.assignment.keeps_container)


@cache
def _init_program() -> FilePlan | None:
    """Return the init program to run as PID 1 for `init: true`, or None if none is built for this CPU architecture.

    In that case stackd's own init process, which the task's program cannot inspect, is PID 1.
    """
    path = Path(__file__).parents[1] / "init_binaries" / f"init-{os.uname().machine}"
    try:
        return FilePlan("/dev/init", read_installed(path), mode=0o755)
    except FileNotFoundError:
        return None


def _host_view(context: TaskContext, env: tuple[str, ...]) -> tuple[tuple[str, ...], tuple[str, ...], tuple[FilePlan, ...]]:
    """Decide what a task that runs on the host's filesystem may see. Return the directories that appear empty, the paths in
    them that stay visible, and the files to replace.
    """
    allowed = context.assignment.allowed
    if is_confined(allowed):
        return (HOST_ROOT,), visible_paths(allowed, os.environ.get("PATH", "")), (*account_files(), *masked_credential_files())
    return *HomeMask().masked_and_visible(context.spec.container, _search_path(env)), masked_credential_files()


def resolve_privileges(container: ContainerSpec, *, isolated: bool, has_image: bool) -> PrivilegesPlan:
    """Return the privileges of a task's processes, including the seccomp filter and the AppArmor profile."""
    confined = isolated and uses_seccomp(container, has_image=has_image)
    return replace(
        privileges_of(container, has_image=has_image),
        seccomp=compile_seccomp_filter(capabilities_of(container)) if confined else b"",
        apparmor=profile_of(container) if has_image and may_isolate() else "",
    )


def hostname_of(context: TaskContext, node: NodeDescription) -> str:
    """Return the task's hostname: the spec's if set, the node's with host networking, or else the short task ID."""
    return context.spec.container.hostname or (node.hostname if host_network(context.spec) else context.id[:12])


def hosts_of(context: TaskContext, node: NodeDescription, allocation: TaskAllocation) -> str:
    """Return the static part of the task's /etc/hosts, without entries for other tasks."""
    further = [line.replace("host-gateway ", f"{allocation.gateway} ", 1) for line in context.spec.container.hosts]
    if host_network(context.spec):
        return Path("/etc/hosts").read_text() + static_hosts("", "", further)
    # Other tasks cannot connect to the address on the node's bridge, so prefer the one on the first cluster network.
    attachments = context.assignment.attachments if allocation.address and CLUSTER_NETWORKS_FEATURE in node.features else ()
    address = next((one.v4.partition("/")[0] for one in attachments if one.v4), allocation.address)
    return static_hosts(
        own_names(hostname_of(context, node), context.spec.container.domainname) + service_names(context), address, further
    )


def task_environment(container: ContainerSpec, hostname: str, *, on_host: bool) -> tuple[str, ...]:
    """Return the task's environment: defaults such as PATH, overridden by the spec's variables. `hostname` is "" for a task
    without namespaces.

    HOME is set here only if it doesn't come from the task's passwd file. A variable without a value is unset, as in Docker.
    """
    path = DEFAULT_PATH
    if on_host:
        # The task runs on the host's files, so add the daemon's PATH (for example, for a Python in a home directory).
        path = ":".join(dict.fromkeys([*path.split(":"), *os.environ.get("PATH", "").split(":")])).strip(":")
    env = {"PATH": path}
    if hostname:
        env["HOSTNAME"] = hostname
    else:
        env["HOME"] = str(Path.home())
    if container.tty:
        env["TERM"] = "xterm"
    for item in container.env:
        name, sign, value = item.partition("=")
        if sign:
            env[name] = value
        else:
            env.pop(name, None)
    return tuple(f"{key}={value}" for key, value in env.items())


def _search_path(env: tuple[str, ...]) -> str:
    return next((item.removeprefix("PATH=") for item in env if item.startswith("PATH=")), "")


def _default_directory(allocation: TaskAllocation) -> str:
    """Return a task's default working directory. For a task that runs on the host's filesystem it is an empty directory,
    because a file server started in / would expose the host.
    """
    if not allocation.isolated:
        return str(allocation.files / "home")
    return "/tmp" if allocation.lower == HOST_ROOT else "/"


def _network_files(container: ContainerSpec, allocation: TaskAllocation, hostname: str) -> tuple[FilePlan, ...]:
    """Return the task's /etc/hostname and /etc/resolv.conf. /etc/hosts is bind-mounted instead, because it changes at run
    time.
    """
    host = host_resolv_conf(reachable=not allocation.address)
    if allocation.uses_embedded_dns:
        text = stackd_resolv_conf(ADDRESS, container.dns_search, container.dns_options, host)
    else:
        text = build_resolv_conf(container.dns_servers, container.dns_search, container.dns_options, host)
    return (
        FilePlan("/etc/hostname", f"{hostname}\n".encode(), mode=0o644),
        FilePlan("/etc/resolv.conf", text.encode(), mode=0o644),
    )


def _hosts_mount(container: ContainerSpec, allocation: TaskAllocation) -> tuple[MountPlan, ...]:
    source = allocation.directory / HOSTS_FILE
    return (MountPlan("/etc/hosts", str(source), read_only=container.read_only),) if allocation.isolated else ()


def _ports(spec: TaskSpec, allocation: TaskAllocation) -> tuple[PortPlan, ...]:
    """Return the published ports that nftables forwards to the task, which its supervising process binds to reserve them.
    Userspace proxies bind the rest.
    """
    return tuple(
        PortPlan(port.published, port.protocol, port.host_ip, shared=port.mode is PublishMode.INGRESS)
        for port in spec.ports
        if allocation.address and not allocation.publishing.needs_relay(port.host_ip)
    )


_SIZE = re.compile(r"(\d+)([kmg]?)b?", re.IGNORECASE)
_UNITS = {"": 1, "k": 1 << 10, "m": 1 << 20, "g": 1 << 30}


def _log_size(log: LogDriver | None) -> tuple[int, int]:
    """Return the maximum log file size in bytes and the number of files, which is 0 for the `none` driver."""
    if log is None:
        return LOG_BYTES, LOG_FILES
    if log.name == "none":
        return LOG_BYTES, 0
    options = dict(log.options)
    size = _SIZE.fullmatch(options.get("max-size", str(LOG_BYTES)))
    files = options.get("max-file", str(LOG_FILES))
    if size is None or not files.isdigit() or int(files) < 1:
        raise TaskFault(
            "agent.process.log_driver",
            "invalid log options: max-size must be a size such as 10m, and max-file must be at least 1",
        )
    return int(size[1]) * _UNITS[size[2].lower()], int(files)


def _has_secret(context: TaskContext, text: str) -> bool:
    values = (context.files.get(ref.digest) for ref in context.variables)
    return any(value in text.encode(errors="surrogateescape") for value in values if value)


def _file(context: TaskContext, node: NodeDescription, ref: FileRef, base: str) -> FilePlan:
    content = render_file(context, ref, node)
    if content is None:
        text = f"config or secret {ref.source} has not arrived from the manager yet"
        raise TaskFault("agent.process.content_missing", text, retry=Retry.LATER)
    return FilePlan(os.path.join(base, ref.target), content.data, ref.uid, ref.gid, ref.mode)


def _mount(mount: Mount, number: int, allocation: TaskAllocation) -> MountPlan:
    plan = MountPlan(mount.target, read_only=mount.read_only, size_bytes=mount.size_bytes, tmpfs_mode=mount.tmpfs_mode)
    if mount.type is MountType.TMPFS:
        is_noexec = bool(allocation.layers) and "exec" not in mount.tmpfs_options  # Docker's default
        return replace(plan, tmpfs_options=(*mount.tmpfs_options, *(["noexec"] if is_noexec else [])))
    if mount.type is MountType.VOLUME:
        source = volume_data(allocation.volumes, mount.source) if mount.source else allocation.files / "volumes" / str(number)
        fill = mount.gets_image_files and not mount.subpath and allocation.lower != HOST_ROOT
        return replace(plan, source=str(source), fill=fill, subpath=_inner_path(mount.subpath))
    propagation = "" if mount.propagation == "rprivate" else mount.propagation
    return replace(plan, source=os.path.realpath(mount.source), propagation=propagation)


def _inner_path(subpath: str) -> str:
    """Normalize a volume subpath. Raises TaskFault if it could escape the volume."""
    if ".." in subpath.split("/"):
        raise TaskFault("agent.process.volume_name", f"invalid subpath of a volume: {subpath}")
    return subpath.strip("/")


def volume_data(volumes: Path, name: str) -> Path:
    """Return the data directory of a named volume. Raises TaskFault if the name could escape the volumes directory."""
    if "/" in name or name.startswith("."):
        raise TaskFault("agent.process.volume_name", f"invalid volume name: {name}")
    return volumes / name / "_data"
