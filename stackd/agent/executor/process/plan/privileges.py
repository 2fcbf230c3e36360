"""Translation of capabilities, ulimits, sysctls and security options from a stack file into kernel values.

Raises TaskFault for unknown names, and for settings that are not namespaced and would affect the host.
"""

from __future__ import annotations

import os
import resource
from collections.abc import Set as AbstractSet

from stackd.agent.executor.monitor.plan import PrivilegesPlan
from stackd.agent.executor.pid_limit import workload_rlimit
from stackd.base.errors import TaskFault
from stackd.base.records import Pairs
from stackd.spec.stack import ContainerSpec, Ulimit
from stackd.util.oom_score import workload_score

_NAMES = """
CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST
NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE
SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM
BLOCK_SUSPEND AUDIT_READ PERFMON BPF CHECKPOINT_RESTORE
"""
CAPABILITIES = tuple(_NAMES.split())
"""Capability names, indexed by capability number (capabilities(7))."""

_KEPT = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL SETGID SETUID SETPCAP NET_BIND_SERVICE NET_RAW SYS_CHROOT AUDIT_WRITE SETFCAP"
DEFAULT_CAPABILITIES = frozenset(_KEPT.split())
"""Default capabilities of root in a task: Docker's default set without MKNOD, because not every task has a device cgroup."""

_LIMITS = {
    name.removeprefix("RLIMIT_").lower(): int(getattr(resource, name)) for name in dir(resource) if name.startswith("RLIMIT_")
}
_LIMITS |= {"locks": 10}
"""setrlimit(2) resource numbers by Docker's ulimit name. Python's resource module lacks `locks`."""

_NAMESPACED_SYSCTLS = frozenset(
    {
        *(f"kernel.{name}" for name in ("msgmax", "msgmnb", "msgmni", "sem", "shmall", "shmmax", "shmmni", "shm_rmid_forced")),
        "kernel.domainname",
    }
)
_NAMESPACED_SYSCTL_PREFIXES = ("fs.mqueue.", "net.")
"""Namespaced sysctls, which a task may set. Docker allows the same ones."""

_NO_OP_SECURITY_OPTIONS = ("apparmor=unconfined", "label=disable", "label:disable", "systempaths=confined")
"""`security_opt` values that are accepted and have no effect, because they already hold for every task run without Docker."""

_OPEN_FILES = 1 << 20

_USUAL_UMASK = 0o022

_CONFINED, _UNCONFINED = "seccomp=builtin", "seccomp=unconfined"


def privileges_of(container: ContainerSpec, *, has_image: bool = False) -> PrivilegesPlan:
    """Return a task's privileges and rlimits, without the seccomp filter."""
    return PrivilegesPlan(
        capabilities=_bits(capabilities_of(container)),
        no_new_privileges=_no_new_privileges(container, has_image=has_image),
        privileged=container.privileged,
        groups=container.groups,
        limits=(
            *([workload_rlimit()] if os.geteuid() else []),
            *([_open_files_limit()] if has_image else []),
            *(_limit(limit) for limit in container.ulimits),
        ),
        oom_score_adj=container.oom_score_adj or workload_score(),
        umask=_USUAL_UMASK if container.umask is None else container.umask,
    )


def uses_seccomp(container: ContainerSpec, *, has_image: bool) -> bool:
    """Return True if Docker's seccomp profile applies. It is the default for tasks with an image, and opt-in for other
    tasks.
    """
    options = {option.replace(":", "=", 1) for option in container.security_options}
    return not container.privileged and _UNCONFINED not in options and (has_image or _CONFINED in options)


def capabilities_of(container: ContainerSpec) -> frozenset[str]:
    """Return the task's capabilities after applying `cap_add` and `cap_drop`. As in Docker, a named capability overrides
    ALL.
    """
    if container.privileged:
        return frozenset(CAPABILITIES)
    added, dropped = _parse_capabilities(container.cap_add), _parse_capabilities(container.cap_drop)
    if "ALL" in added:
        return frozenset(CAPABILITIES) - dropped
    if "ALL" in dropped:
        return frozenset(added)
    return DEFAULT_CAPABILITIES - dropped | added


def _parse_capabilities(values: tuple[str, ...]) -> set[str]:
    names = {word.upper().removeprefix("CAP_") for word in values}
    unknown = sorted(names - {"ALL", *CAPABILITIES})
    if unknown:
        raise TaskFault("agent.process.capability", f"unknown capability: {unknown[0]}")
    return names


def _bits(names: AbstractSet[str]) -> int:
    return sum(1 << CAPABILITIES.index(name) for name in names)


def _no_new_privileges(container: ContainerSpec, *, has_image: bool) -> bool:
    """Return True if no_new_privs should be set. It is the default only for tasks without an image, which can see the host's
    setuid programs.

    Raises TaskFault for an unsupported security option.
    """
    wanted = not (container.privileged or has_image)
    for option in container.security_options:
        name, _, value = option.replace(":", "=", 1).partition("=")
        if name == "no-new-privileges" and value in ("", "true", "false"):
            wanted = value != "false"
        elif name == "apparmor" and has_image:
            continue
        elif option not in _NO_OP_SECURITY_OPTIONS and option.replace(":", "=", 1) not in (_CONFINED, _UNCONFINED):
            text = f"the process executor does not support the security option {option}"
            raise TaskFault("agent.process.unsupported", text)
    return wanted


def _open_files_limit() -> tuple[int, int, int]:
    """Return the default `nofile` limit for a task with an image.

    It matches the limit under dockerd, rather than the soft limit of 1024 that shells have.
    """
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    return resource.RLIMIT_NOFILE, min(hard, _OPEN_FILES), hard


def _limit(limit: Ulimit) -> tuple[int, int, int]:
    if limit.name not in _LIMITS:
        raise TaskFault("agent.process.ulimit", f"unknown ulimit: {limit.name}")
    return _LIMITS[limit.name], limit.soft, limit.hard


def sysctls_of(settings: Pairs, *, host_network: bool) -> Pairs:
    """Return the /proc/sys path and value of each sysctl. Raises TaskFault for a sysctl that would affect the host."""
    return tuple((_sysctl_file(name, host_network=host_network), value) for name, value in settings)


def _sysctl_file(name: str, *, host_network: bool) -> str:
    trees = ("fs.mqueue.",) if host_network else _NAMESPACED_SYSCTL_PREFIXES
    if (name not in _NAMESPACED_SYSCTLS and not name.startswith(trees)) or "/" in name or ".." in name:
        raise TaskFault("agent.process.sysctl", f"cannot set sysctl {name}: it is not namespaced and would affect the host")
    return "/proc/sys/" + name.replace(".", "/")
