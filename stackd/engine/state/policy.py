"""What a task asks of its host beyond what any container has, and whether a list of what is allowed covers it. Pure.

An entry of such a list is a path of the host, which stands for everything in it; `env:NAME` for a variable of the daemons'
environment, which git sources may read; or the word `HOST`, which stands for all there is to ask for: whoever has a host can
read every secret there. Who is bound by which list is decided at admission (`admit.policy`); a node looks again
(`agent.policy`), since only there templates are filled in and links lead somewhere.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec

HOST = "host"

EVERYTHING = (HOST,)

DATA_FOLDERS = ("/data", "/media", "/mnt", "/srv")
"""Where hosts keep data for services, and nothing of their own: what a new cluster allows."""

VARIABLE = "env:"
"""Begins an entry that lets git sources read a variable of the daemons' environment."""

_VARIABLE = re.compile(r"env:[A-Za-z_][A-Za-z0-9_]*")

_TOLD_TO_ALL = frozenset({"/etc/localtime", "/etc/timezone", "/etc/hostname", "/etc/machine-id"})
"""Files that anybody may read."""

_USUAL = "AUDIT_WRITE CHOWN DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE NET_RAW SETFCAP SETGID SETPCAP SETUID SYS_CHROOT"
_USUAL_CAPABILITIES = frozenset(f"CAP_{name}" for name in _USUAL.split())
"""What Docker gives to every container, but for MKNOD: no control group keeps process tasks from the devices that they make."""

_CONFINED = ("no-new-privileges", "seccomp=builtin", "apparmor=docker-default", "systempaths=confined")
"""Security options, or their beginnings, that take rights away or leave them as they are."""

_REMOTE = frozenset({"nfs", "nfs4", "cifs", "smb3", "tmpfs"})
"""File systems that show nothing of the host."""

_ON_DEVICES = frozenset({"btrfs", "ext2", "ext3", "ext4", "f2fs", "xfs"})
"""File systems that show what is on their device."""


class Wish(NamedTuple):
    """One thing that a task asks of its host: in words that follow the service's name, and the key under the service that says
    it. `path` is where on the host it leads; "" if no path stands for it. `secret` is one that another source's stack made."""

    what: str
    key: str
    path: str = ""
    secret: str = ""


def wishes_of(spec: TaskSpec) -> Iterator[Wish]:
    """All that the task asks of its host. Settings of its own namespaces and runtimes are nothing of the kind: who runs the
    engine installs the latter."""
    container = spec.container
    for mount in container.mounts:
        yield from _wish_of(mount)
    for device in container.devices:
        yield Wish(f"uses the device {device.source}", f"devices.{device.target}", device.source)
    yield from _rights_asked(container)
    if any(attachment.network == "host" for attachment in spec.networks):
        yield Wish("asks for the host's network", "networks")


def refused(wishes: Iterable[Wish], allowed: Iterable[str]) -> list[Wish]:
    """The wishes that the list doesn't cover."""
    entries = tuple(allowed)
    return [] if HOST in entries else [wish for wish in wishes if not any(lies_in(wish.path, entry) for entry in entries)]


def entry_of(text: str) -> str:
    """An entry of such a list in its one spelling. Raises ValueError for what is none."""
    if _VARIABLE.fullmatch(text):
        return text
    if text != HOST and not (text.startswith("/") and text.isprintable()):
        raise ValueError(f'"{text}" is no absolute path, nor "{HOST}"')
    return text if text == HOST else "/" + posixpath.normpath(text).lstrip("/")


def variables_of(allowed: Iterable[str], environment: Mapping[str, str]) -> Mapping[str, str]:
    """What of the daemon's environment the list shows to git sources."""
    entries = tuple(allowed)
    if HOST in entries:
        return environment
    names = (entry.removeprefix(VARIABLE) for entry in entries if entry.startswith(VARIABLE))
    return {name: environment[name] for name in names if name in environment}


def in_words(allowed: tuple[str, ...]) -> str:
    """What the list allows."""
    return "everything" if HOST in allowed else ", ".join(allowed) or "nothing"


def lies_in(path: str, folder: str) -> bool:
    """Whether a path is the folder or something in it. One that is relative, or has `..`, may lead anywhere."""
    is_plain = path.startswith("/") and ".." not in path.split("/")
    return is_plain and f"{path}/".startswith(f"{folder.rstrip('/')}/")


def _wish_of(mount: Mount) -> Iterator[Wish]:
    if mount.content:
        return  # the stack's own files
    key = f"volumes.{mount.target}"
    if mount.type in (MountType.BIND, MountType.NPIPE) or mount.source.startswith("/"):
        if not (mount.read_only and mount.source in _TOLD_TO_ALL):
            yield Wish(f"binds {mount.source}", key, mount.source)
    elif mount.driver in ("", "local") and mount.driver_options:
        yield from _behind_volume(mount, key)


def _behind_volume(mount: Mount, key: str) -> Iterator[Wish]:
    """What of the host a local volume shows: its options are those of mount(8)."""
    options = dict(mount.driver_options)
    kind, device, flags = options.get("type", ""), options.get("device", ""), options.get("o", "").split(",")
    if "bind" in flags or "rbind" in flags or kind in _ON_DEVICES:
        yield Wish(f"uses the volume {mount.source}, which is {device} of the host", key, device)
    elif device and kind not in _REMOTE:
        yield Wish(f"uses the volume {mount.source}, which mounts {kind or device} of the host", key)


def _rights_asked(container: ContainerSpec) -> Iterator[Wish]:
    if container.privileged:
        yield Wish("asks for privileged", "privileged")
    for name in container.cap_add:
        if name not in _USUAL_CAPABILITIES:
            short = name.removeprefix("CAP_")
            yield Wish(f"asks for the capability {short}", f"cap_add.{short}")
    for option in container.security_options:
        if not option.replace(":", "=", 1).startswith(_CONFINED):
            yield Wish(f"asks for the security option {option}", f"security_opt.{option}")
