"""Parses the short volume syntax: `data:/var/lib/data:ro`, `./html:/usr/share/nginx/html`, `/var/cache`.

The source is kept as written. `resolve` turns it into a host path or a volume name.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator, Mapping
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.spec.document import BindDocument, MountDocument, VolumeOptionsDocument
from stackd.spec.nodes import shortened
from stackd.spec.stack import MountType, TaskSpec

_FORM = "use SOURCE:TARGET[:ro], such as data:/var/lib/data or ./html:/srv/html:ro"

PROPAGATION = ("private", "rprivate", "shared", "rshared", "slave", "rslave")

# Options that have no effect on the systems that stackd supports. Using one causes a warning.
_WITHOUT_EFFECT = frozenset({"cached", "delegated", "consistent"})
_OPTIONS = frozenset({"ro", "rw", "nocopy", "z", "Z", *PROPAGATION}) | _WITHOUT_EFFECT


@dataclass(frozen=True, slots=True)
class ShortMount:
    """A mount parsed from the short syntax, with its ignored and unknown options."""

    mount: MountDocument
    without_effect: tuple[str, ...] = ()
    unknown: tuple[str, ...] = ()


def short_mount(text: str) -> ShortMount:
    """Parse a volume in short syntax, as the Docker CLI does. Raises StackdError `spec.mount.bad`."""
    parts = _parts(text)
    if not text or not all(parts) or len(parts) > 3:
        raise _bad(text, "is not a valid volume specification", _FORM)
    if len(parts) == 1:
        return ShortMount(MountDocument(type=MountType.VOLUME, target=text))
    chosen = parts[2].split(",") if len(parts) == 3 else []
    propagation = next((option for option in reversed(chosen) if option in PROPAGATION), "")
    access = next((option for option in reversed(chosen) if option in ("ro", "rw")), "rw")
    mount = MountDocument(
        type=source_type(parts[0]),
        source=parts[0],
        target=parts[1],
        read_only=access == "ro",
        relabel=next((option for option in chosen if option in ("z", "Z")), ""),
        bind=BindDocument(propagation=propagation) if propagation else None,
        volume=VolumeOptionsDocument(nocopy=True) if "nocopy" in chosen else None,
    )
    without_effect = tuple(option for option in chosen if option in _WITHOUT_EFFECT)
    return ShortMount(mount, without_effect, tuple(option for option in chosen if option not in _OPTIONS))


def _parts(text: str) -> list[str]:
    """Split a volume specification at colons, except the colon after a Windows drive letter."""
    parts: list[str] = []
    pieces = text.split(":") if len(text) > 2 else [text]
    for piece in pieces:
        if parts and len(parts[-1]) == 1 and parts[-1].isalpha():
            parts[-1] += f":{piece}"
        else:
            parts.append(piece)
    return parts


def source_type(source: str) -> MountType:
    """Return the mount type for a short-syntax volume: BIND if its source looks like a path, else VOLUME."""
    is_path = source.startswith((".", "/", "~", "\\\\")) or is_windows_path(source)
    return MountType.BIND if is_path else MountType.VOLUME


def is_windows_path(text: str) -> bool:
    return len(text) > 1 and text[0].isalpha() and text[1] == ":"


def mount_target(text: str) -> str:
    """Return the normalized target path of a mount. Raises StackdError `spec.mount.bad`."""
    if is_windows_path(text) or text.startswith("\\"):
        raise _bad(text, "is a Windows path", "use a Linux path: tasks run on Linux")
    if not text.startswith("/") or "\0" in text:
        raise _bad(text, "is not an absolute path in the container", "start the target with /")
    normal = "/" + posixpath.normpath(text).lstrip("/")
    if normal == "/":
        raise _bad(text, "would replace the container's root directory", "use a subdirectory as the mount target")
    return normal


LOCAL_DRIVER = "local"
"""The default volume driver, available on every node."""


def is_node_local(driver: str, options: Mapping[str, str]) -> bool:
    """Return True if a volume with this driver and options stores its data on one node's disk.

    Other drivers, and network mounts of the local driver, have the same data on every node.
    """
    return driver in ("", LOCAL_DRIVER) and (not options or options.get("type", "none") in ("", "none"))


def contents_of(spec: TaskSpec) -> Iterator[str]:
    """Yield the digest of each archive of git repository files that a task bind-mounts. Nodes download these archives from the
    managers.
    """
    return (mount.content for mount in spec.container.mounts if mount.content)


def _bad(text: str, reason: str, hint: str) -> StackdError:
    return StackdError("spec.mount.bad", f'"{shortened(text)}" {reason}', hint=hint)
