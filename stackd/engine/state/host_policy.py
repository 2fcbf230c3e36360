"""Host access policy: the host resources and privileges that a task requests beyond an ordinary container's, and matching them
against an allowlist.

An allowlist entry is a host path, which includes everything below it; `env:NAME`, which lets stack files from git read a
variable of the daemon's environment; or `HOST`, which allows everything, since control of a host exposes all its secrets.

Admission decides which allowlist applies (`admit.policy.host_policy`). The agent checks again, because templates and symlinks
can only be resolved on the node. All advice on what to allow comes from `required_entry`, which knows both checks.
"""

from __future__ import annotations

import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator, Mapping
from functools import cache
from itertools import takewhile
from typing import TYPE_CHECKING, NamedTuple

from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec

if TYPE_CHECKING:
    from stackd.spec.plain.key import PlainKey

HOST = "host"

EVERYTHING = (HOST,)

HOST_GRANTS = "gives everybody who can push root access to all nodes, and so to all secrets"
"""The meaning of the entry `host` for a source. All advice to allow it says this."""

USUAL_DATA_DIR = "/var/lib/stackd"
"""The data directory that advice assumes. Only a node knows its own."""

DATA_FOLDERS = ("/data", "/media", "/mnt", "/srv")
"""Host directories that stacks in a new cluster may bind-mount by default. They conventionally hold service data and no system
files.
"""

GPU_DEVICES = "/dev/dri"
"""The allowlist entry that permits GPU requests. Their drivers choose the device files, so no exact path is known."""

VARIABLE = "env:"
"""Prefix of an allowlist entry, as in `env:NAME`, that lets stack files from git read a variable of the stackd daemon's
environment.
"""

_VARIABLE = re.compile(r"env:[A-Za-z_][A-Za-z0-9_]*")

_PUBLIC_FILES = frozenset({"/etc/localtime", "/etc/timezone", "/etc/hostname", "/etc/machine-id"})
"""Host files that any task may mount read-only."""

_DEFAULT_CAPABILITY_NAMES = (
    "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT"
)
_DEFAULT_CAPABILITIES = frozenset(f"CAP_{name}" for name in _DEFAULT_CAPABILITY_NAMES.split())
"""Capabilities that any task may add: Docker's defaults except MKNOD, because a task run without Docker may lack the cgroup
that stops it from using a device node that it creates.
"""

_CONFINED = ("no-new-privileges", "seccomp=builtin", "apparmor=docker-default", "systempaths=confined")
"""Prefixes of the security options that do not increase a container's privileges."""

_PROTECTIVE = re.compile(
    r"no-new-privileges(=(1|t|T|true|True|TRUE))?|seccomp=builtin|apparmor=docker-default|systempaths=confined"
)
"""The exact security options that really keep a container confined, unlike lookalikes such as `no-new-privileges=false`."""

_REMOTE = frozenset({"nfs", "nfs4", "cifs", "smb3", "tmpfs"})
"""File system types that a `local` volume may mount without special permission, because they expose no host data."""

_ON_DEVICES = frozenset({"btrfs", "ext2", "ext3", "ext4", "f2fs", "xfs"})
"""File system types with which a `local` volume mounts a block device of the host, so that the device needs permission."""


class HostAccess(NamedTuple):
    """One host resource or privilege that a task requests, such as a bind mount, a device or a capability.

    `what` describes it in a phrase that follows the service name in messages, and `key` is the stack file key under the
    service. `path` is the host path, or "" if there is none. `secret` is set instead for a secret that belongs to a stack from
    another GitOps source.
    """

    what: str
    key: str
    path: str = ""
    secret: str = ""


def host_access_of(spec: TaskSpec) -> Iterator[HostAccess]:
    """Yield each host resource or privilege that a task spec requests, such as a bind mount, a device, a capability or the
    host's network.

    Settings of the task's own namespaces do not count. Neither do container runtimes, which the host's administrator installs.
    """
    container = spec.container
    for mount in container.mounts:
        yield from _mount_access(mount)
    for device in container.devices:
        yield HostAccess(f"uses the device {device.source}", f"devices.{device.target}", device.source)
    yield from _privilege_access(spec)
    if any(attachment.network == "host" for attachment in spec.networks):
        yield HostAccess("uses the host network", "networks")


def weakened_protection(container: ContainerSpec) -> Iterator[HostAccess]:
    """Yield the security options that have the prefix of a protective option but do not protect, such as
    `no-new-privileges=false`.
    """
    for option in container.security_options:
        text = option.replace(":", "=", 1)
        if text.startswith(_CONFINED) and not _PROTECTIVE.fullmatch(text):
            yield HostAccess(f"requests the security option {option}", f"security_opt.{option}")


def denied_access(requests: Iterable[HostAccess], allowed: Iterable[str]) -> list[HostAccess]:
    """Return the requested host resources and privileges that the allowlist does not permit. A path is permitted by an entry at
    or above it, and everything by the entry `host`.
    """
    entries = tuple(allowed)
    return (
        []
        if HOST in entries
        else [access for access in requests if not any(is_within(access.path, entry) for entry in entries)]
    )


def needs_host(path: str, data_dir: str = USUAL_DATA_DIR) -> bool:
    """Return True if no allowed path makes a node accept `path`, which is "" for a privilege.

    Access to the node's `data_dir` means control of the cluster, so only `host` grants it or one of its parents.
    """
    return not is_within(path, "/") or is_within(path, data_dir) or is_within(data_dir, path)


def required_entry(path: str, data_dir: str = USUAL_DATA_DIR) -> str:
    """Return the narrowest allowlist entry with which managers and nodes both accept `path`, which is "" for a privilege."""
    folder = "/" + "/".join(takewhile(_is_literal, path.split("/")[1:]))
    if needs_host(path, data_dir) or needs_host(folder, data_dir):
        return HOST
    return folder


def _is_literal(name: str) -> bool:
    """Return True if a part of a path reads the same in a stack file, in an allowlist and on a node, unlike a template."""
    return name not in ("", ".") and "{{" not in name and name.isprintable()


def outermost(entries: Iterable[str]) -> tuple[str, ...]:
    """Return the allowlist `entries` without the paths that another one of them contains."""
    found = set(entries)
    return tuple(sorted(one for one in found if not any(one != other and is_within(one, other) for other in found)))


def cluster_allow_command(entries: Iterable[str]) -> str:
    return "stackd cluster update " + " ".join(f"--allow-add {shlex.quote(entry)}" for entry in entries)


def normalize_entry(text: str) -> str:
    """Normalize an entry of the allowlist of host resources: an absolute path, `env:NAME` or `host`. Raises ValueError if it is
    none of these.
    """
    if _VARIABLE.fullmatch(text):
        return text
    if text != HOST and not (text.startswith("/") and text.isprintable()):
        raise ValueError(f'"{text}" is neither an absolute path nor "{HOST}", which allows all host access')
    return text if text == HOST else "/" + posixpath.normpath(text).lstrip("/")


def variables_of(allowed: Iterable[str], environment: Mapping[str, str]) -> Mapping[str, str]:
    """Return the daemon's environment variables that stack files from git may read: those listed as `env:NAME` in `allowed`, or
    all if it contains `host`.
    """
    entries = tuple(allowed)
    if HOST in entries:
        return environment
    names = (entry.removeprefix(VARIABLE) for entry in entries if entry.startswith(VARIABLE))
    return {name: environment[name] for name in names if name in environment}


def format_allowlist(allowed: tuple[str, ...]) -> str:
    """Format an allowlist of host paths for display, as "everything", "nothing" or a comma-separated list."""
    return "everything" if HOST in allowed else ", ".join(allowed) or "nothing"


def is_within(path: str, folder: str) -> bool:
    """Return True if `path` is `folder` or lies below it. Relative paths and paths with `..` never match."""
    is_plain = path.startswith("/") and ".." not in path.split("/")
    return is_plain and f"{path}/".startswith(f"{folder.rstrip('/')}/")


def _mount_access(mount: Mount) -> Iterator[HostAccess]:
    if mount.content and not mount.seeded_from:
        return  # files from the stack's own repository
    key = f"volumes.{mount.target}"
    if mount.type in (MountType.BIND, MountType.NPIPE) or mount.source.startswith("/"):
        if not (mount.read_only and mount.source in _PUBLIC_FILES):
            yield HostAccess(f"bind-mounts {mount.source}", key, mount.source)
    elif mount.driver in ("", "local") and mount.driver_options:
        yield from _volume_access(mount, key)


def _volume_access(mount: Mount, key: str) -> Iterator[HostAccess]:
    """Yield the host path or device that a volume with the `local` driver exposes through its mount(8) options, if any."""
    options = dict(mount.driver_options)
    kind, device, flags = options.get("type", ""), options.get("device", ""), options.get("o", "").split(",")
    if "bind" in flags or "rbind" in flags or kind in _ON_DEVICES:
        yield HostAccess(f"uses the volume {mount.source}, which mounts {device} from the host", key, device)
    elif device and kind not in _REMOTE:
        yield HostAccess(f"uses the volume {mount.source}, which mounts {kind or device} from the host", key)


def _privilege_access(spec: TaskSpec) -> Iterator[HostAccess]:
    container = spec.container
    for name in container.host_namespaces:
        yield HostAccess(f"uses the host's {name} namespace", name)
    if container.device_requests:
        yield HostAccess("requests GPUs", "gpus", GPU_DEVICES)
    for key in _plain_host_keys():
        for value in key.items_in(spec):
            yield HostAccess(key.host_access.format(value=value), key.name)
    for name in container.cap_add:
        if name not in _DEFAULT_CAPABILITIES:
            short = name.removeprefix("CAP_")
            yield HostAccess(f"requests the capability {short}", f"cap_add.{short}")
    for option in container.security_options:
        if not option.replace(":", "=", 1).startswith(_CONFINED):
            yield HostAccess(f"requests the security option {option}", f"security_opt.{option}")


@cache
def _plain_host_keys() -> tuple[PlainKey, ...]:
    from stackd.spec.plain.table import PLAIN_KEYS  # lazy import: every command loads this module, and few need the readers

    return tuple(key for key in PLAIN_KEYS if key.host_access)
