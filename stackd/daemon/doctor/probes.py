"""Probes that collect facts about this host, without changing or evaluating anything.

Probes that have to create something run in a temporary network namespace, which ends with its thread.
"""

from __future__ import annotations

import ctypes
import os
import platform
import resource
import shutil
import socket
import stat
import subprocess
import threading
from collections.abc import Iterable
from pathlib import Path

from stackd import __version__
from stackd.agent.executor.network.listeners import describe_port_holder
from stackd.agent.executor.network.overlay import check_networks
from stackd.agent.executor.process import detect_port_mode
from stackd.agent.executor.process.cgroups import CGROUP_ROOT, CgroupDriver, detect
from stackd.agent.executor.process.plan.apparmor import profile_obstacle
from stackd.agent.executor.process.plan.rootless import image_support_error
from stackd.agent.mirrors.order_file import list_copies
from stackd.agent.mirrors.support import describe_support
from stackd.api.transport.addresses import DEFAULT_PORT
from stackd.base.errors import StackdError, TaskFault
from stackd.daemon.doctor.facts import DiskCapacity, DockerState, HostFacts, MirrorFacts, PortConflict, PortMode, RequiredPort
from stackd.daemon.doctor.process_probes import find_old_monitors, has_idle_haproxy
from stackd.daemon.executors import docker_host
from stackd.daemon.options import UpOptions
from stackd.daemon.state.identity import Identity, load_identity
from stackd.drbd.host import DIRECTORY_NAME, Host
from stackd.ingress.haproxy_process import find_haproxy, haproxy_version, supports_lua
from stackd.net.constants import DEFAULT_VXLAN_PORT
from stackd.net.firewall.commands import Firewall
from stackd.net.firewall.reconciler import read_ruleset
from stackd.net.kernel.default_routes import default_source
from stackd.net.kernel.netlink import Netlink
from stackd.net.kernel.nftables import NftFailed, has_nft
from stackd.spec.stack import Resources

_ANY_LIMIT = Resources(nano_cpus=1, memory_bytes=1, pids=1)
_SOCKETS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}
_GIT_SECONDS = 5.0
_TIMEX_BYTES = 512
"""Size of the buffer passed to adjtimex(2), larger than `struct timex` on any platform. With an all-zero buffer, the call only
reads the clock's state.
"""
_TIME_ERROR = 5


OWN_PORTS = (
    RequiredPort(DEFAULT_PORT, "tcp", "", "manager API for nodes and users"),
    RequiredPort(DEFAULT_PORT + 1, "tcp", "", "Raft between managers"),
    RequiredPort(DEFAULT_PORT + 2, "tcp", "", "manager port for joining nodes"),
)


def probe_host(
    data_dir: Path, *, docker_address: str | None = "", wanted: Iterable[RequiredPort] = (), daemon_version: str = ""
) -> HostFacts:
    """Collect the information that `stackd doctor` checks about this host, for a node that keeps its state in `data_dir`.

    A `docker_address` of "" means the default, and None skips the Docker probe. `wanted` are ports that should be free.
    `daemon_version` is the version of the running daemon, or "" if there is none; a running daemon's own ports aren't checked.
    """
    identity = _identity(data_dir)
    address = docker_host(UpOptions(data_dir=data_dir, docker_host=docker_address or ""), identity)
    engine, version, error = (DockerState.UNASKED, "", "") if docker_address is None else _engine(address)
    port_mode, reason = detect_port_mode()
    root = os.geteuid() == 0
    isolated = port_mode != PortMode.DIRECT.value
    groups = detect("stackd-doctor") if isolated else None
    ports = [*wanted, *(() if daemon_version else OWN_PORTS)]
    directory = _nearest_directory(data_dir)
    disk = os.statvfs(directory)
    system, is_debian = _system()
    executor = identity.executor if identity else ""
    uses_docker = executor == "docker" or (not executor and engine is DockerState.ANSWERS)
    interfaces, faults = check_networks(data_dir / ("docker" if uses_docker else "process")) if isolated else (0, [])
    obstacle, fix = _engine_networks(address, directory) if engine is DockerState.ANSWERS else ("", "")
    haproxy, haproxy_release, has_lua = _haproxy()
    return HostFacts(
        root=root,
        system=system,
        is_debian=is_debian,
        kernel=platform.release(),
        executor=executor,
        engine=engine,
        engine_address=address,
        engine_version=version,
        engine_error=error,
        confined=root and not isolated,
        isolation=_probe_isolation() if isolated else "",
        images_error=image_support_error(directory),
        apparmor_obstacle=profile_obstacle() if isolated else "",
        port_mode=PortMode(port_mode),
        port_reason=reason,
        has_nftables=has_nft(),
        cgroup_version=0 if groups is None else 2 if (CGROUP_ROOT / "cgroup.controllers").is_file() else 1,
        unlimited=_docker_unlimited(address, engine) if uses_docker else _process_unlimited(groups),
        clock_synchronized=_is_clock_synchronized(),
        data_dir=str(data_dir),
        writable=os.access(directory, os.W_OK | os.X_OK),
        disk_bytes=DiskCapacity(disk.f_bavail * disk.f_frsize, disk.f_blocks * disk.f_frsize),
        inodes=DiskCapacity(disk.f_favail, disk.f_files),
        open_files=resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        processes=resource.getrlimit(resource.RLIMIT_NPROC)[1],
        git=_git(),
        haproxy=haproxy,
        haproxy_version=haproxy_release,
        haproxy_has_lua=has_lua,
        has_idle_haproxy=has_idle_haproxy(),
        old_monitors=find_old_monitors(data_dir),
        ports_checked=len(ports),
        taken_ports=tuple(
            PortConflict(port, describe_port_holder(port.protocol, port.number)) for port in ports if _is_in_use(port)
        ),
        interfaces=interfaces,
        network_faults=tuple(faults),
        engine_networks=obstacle,
        engine_networks_fix=fix,
        firewall=probe_firewall() if root else None,
        manager_port=int(identity.listen.rpartition(":")[2]) if identity and identity.listen else DEFAULT_PORT,
        vxlan_port=identity.data_path_port if identity and identity.data_path_port else DEFAULT_VXLAN_PORT,
        has_ipv4=bool(default_source(4)),
        has_ipv6=bool(default_source(6)),
        version=__version__,
        daemon_version=daemon_version,
        mirrors=_mirrors(data_dir / DIRECTORY_NAME) if root and platform.system() == "Linux" else None,
    )


def _mirrors(directory: Path) -> MirrorFacts:
    support = describe_support(Host(directory), None)
    copies = list_copies(directory)
    return MirrorFacts(
        obstacle=support.obstacle,
        hint=support.hint,
        kernel_without_drbd=support.kernel_without_drbd,
        has_copies=bool(copies),
        left_over=tuple(str(data.parent) for data in sorted(directory.glob("*/data")) if data.parent.name not in copies),
    )


def _identity(data_dir: Path) -> Identity | None:
    try:
        return load_identity(data_dir)
    except OSError, StackdError:
        return None  # unreadable for this user, or corrupt, which the daemon reports at startup


def _engine(address: str) -> tuple[DockerState, str, str]:
    """Probe the Docker Engine, and return its state, its version and any connection error."""
    if address.startswith("unix://"):
        path = address.removeprefix("unix://")
        try:
            if not stat.S_ISSOCK(os.stat(path).st_mode):
                return DockerState.NONE, "", ""
        except PermissionError:
            return DockerState.DENIED, "", ""
        except OSError:
            return DockerState.NONE, "", ""
        if not os.access(path, os.R_OK | os.W_OK):
            return DockerState.DENIED, "", ""
    from stackd.agent.executor.docker import engine_version

    try:
        return DockerState.ANSWERS, engine_version(address), ""
    except TaskFault as fault:
        return DockerState.SILENT, "", fault.message


def _docker_unlimited(address: str, engine: DockerState) -> tuple[str, ...] | None:
    if engine is not DockerState.ANSWERS:
        return None
    from stackd.agent.executor.docker import unsupported_limits

    try:
        return unsupported_limits(address)
    except TaskFault:
        return None


def _process_unlimited(groups: CgroupDriver | None) -> tuple[str, ...]:
    if groups is None:
        return ()
    keys = tuple(filter(None, groups.unsupported_limits(_ANY_LIMIT).split(", ")))
    return keys if groups.can_limit_swap() else (*keys, "memswap_limit")


def _engine_networks(address: str, directory: Path) -> tuple[str, str]:
    """Return the reason why containers would use Docker's networks and the remedy, or two empty strings."""
    from stackd.agent.executor.docker import network_obstacle
    from stackd.agent.executor.docker.engine.host_network import NO_NFTABLES

    try:
        obstacle = network_obstacle(address, directory) or (None if has_nft() else NO_NFTABLES)
    except TaskFault:
        return "", ""  # a slow answer says nothing about the networks, and a running daemon reports their true state
    return (obstacle.cause, obstacle.hint) if obstacle else ("", "")


def probe_firewall() -> Firewall | None:
    """Return the host's firewall, or None if its rules can't be read."""
    try:
        return read_ruleset().firewall
    except OSError, NftFailed:
        return None


def _probe_isolation() -> str:
    """Test whether the kernel can give tasks their own network, by creating a bridge and a veth pair in a temporary namespace.
    Return the error, or "" on success.
    """
    failed: list[str] = []

    def attempt() -> None:
        try:
            os.unshare(os.CLONE_NEWNET | os.CLONE_NEWUTS | os.CLONE_NEWIPC)
            namespace = os.open("/proc/thread-self/ns/net", os.O_RDONLY)
            try:
                with Netlink() as netlink:
                    bridge = netlink.add_bridge("trial", b"\x02\x42\0\0\0\1")
                    netlink.add_veth("outside", bridge, "inside", namespace, b"\x02\x42\0\0\0\2")
            finally:
                os.close(namespace)
        except OSError as error:
            failed.append(str(error.strerror or error).lower())

    thread = threading.Thread(target=attempt, name="isolation")
    thread.start()
    thread.join()
    return "".join(failed)


def _system() -> tuple[str, bool]:
    """Return the distribution's name, and True if it is based on Debian."""
    try:
        release = platform.freedesktop_os_release()
    except OSError:
        return "this system", False
    families = {release["ID"], *release.get("ID_LIKE", "").split()}
    return release.get("PRETTY_NAME", release["NAME"]), "debian" in families


def _is_clock_synchronized() -> bool | None:
    result = ctypes.CDLL(None).adjtimex(ctypes.create_string_buffer(_TIMEX_BYTES))
    return None if result < 0 else result != _TIME_ERROR


def _nearest_directory(path: Path) -> Path:
    """Return `path` if it is a directory, or else its nearest existing ancestor."""
    return next(directory for directory in (path.absolute(), *path.absolute().parents) if directory.is_dir())


def _haproxy() -> tuple[str, tuple[int, ...], bool]:
    """Return HAProxy's path or "", its version, and True if it has Lua."""
    program = find_haproxy() or ""
    try:
        return (program, haproxy_version(program), supports_lua(program)) if program else ("", (), False)
    except OSError:
        return program, (), False


def _git() -> str:
    if (git := shutil.which("git")) is None:
        return ""
    try:
        done = subprocess.run([git, "--version"], capture_output=True, text=True, timeout=_GIT_SECONDS, check=True)
    except OSError, subprocess.SubprocessError:
        return ""
    return done.stdout.strip()


def _is_in_use(port: RequiredPort) -> bool:
    """Return True if the port is in use. A privileged port that this user can't bind doesn't count as in use."""
    if port.protocol not in _SOCKETS:
        return False
    with socket.socket(socket.AF_INET, _SOCKETS[port.protocol]) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, int(port.protocol == "tcp"))
        try:
            probe.bind(("", port.number))
        except PermissionError:
            return False
        except OSError:
            return True
    return False
