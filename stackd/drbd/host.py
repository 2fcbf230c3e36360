"""Checks whether this host can hold copies of mirrors, and prepares its kernel. The checks only read files."""

from __future__ import annotations

import errno
import os
import re
import shutil
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from stackd.drbd.programs import Run
from stackd.net.constants import WIREGUARD_DEVICE_PREFIX
from stackd.net.kernel.programs import find_program

DIRECTORY_NAME = "mirrors"
"""The directory of the copies, within a node's data directory."""

_VERSION = "8.4."
_PACKAGES = {
    "drbdsetup": "drbd-utils",
    "drbdmeta": "drbd-utils",
    "mkfs.ext4": "e2fsprogs",
    "resize2fs": "e2fsprogs",
    "losetup": "mount",
    "modprobe": "kmod",
}
_OVERWRITING_FILESYSTEMS = ("ext4", "ext3", "xfs")
"""The others, such as btrfs and ZFS, allocate new blocks for each write."""


class Obstacle(NamedTuple):
    """`cause` is a clause about the host."""

    cause: str
    hint: str


@dataclass(frozen=True, slots=True)
class Host:
    """The host whose copies are in `directory`, which needn't exist yet. Its own files are under `root`."""

    directory: Path
    root: Path = Path("/")
    release: str = os.uname().release

    def obstacle(self) -> Obstacle | None:
        """Return why this host can't hold a copy, if it can't."""
        if os.geteuid() != 0:
            return Obstacle("its daemon doesn't run as root", "run the daemon as root")
        try:
            return self._module_obstacle() or _program_obstacle() or self._setup_obstacle()
        except OSError as error:
            return Obstacle(f"its DRBD can't be checked: {error}", "run `stackd doctor` there")

    def kernel_without_drbd(self) -> str:
        """Return the release of the newest installed kernel if it lacks DRBD, or else ""."""
        releases = [path.name.removeprefix("vmlinuz-") for path in (self.root / "boot").glob("vmlinuz-[0-9]*")]
        newest = max(releases, key=_version_key, default="")
        return newest if newest and not _is_own(self._module(newest, "drbd")) else ""

    def disk_bytes(self) -> tuple[int, int]:
        """Return the size of the copies' disk, and its free space."""
        usage = shutil.disk_usage(self._nearest_directory())
        return usage.total, usage.free

    def _nearest_directory(self) -> Path:
        return next(path for path in (self.directory, *self.directory.parents) if path.exists())

    def _module_obstacle(self) -> Obstacle | None:
        version = _loaded_version(self.root)
        module = self._module(self.release, "drbd")
        if not version and not module:
            return Obstacle(
                f"its kernel {self.release} has no DRBD module",
                "on Ubuntu, run `apt-get install linux-image-extra-virtual linux-modules-extra-$(uname -r)`; "
                "elsewhere, boot a kernel with DRBD, such as Debian's",
            )
        if not (version.startswith(_VERSION) if version else _is_own(module)):
            return Obstacle(
                f"it has DRBD {version or f'from {module}'} in place of the kernel's own 8.4",
                "remove that module, and reboot",
            )
        has_wireguard = (self.root / "sys/module/wireguard").exists() or self._module(self.release, "wireguard")
        if not has_wireguard or any((self.root / "sys/class/net").glob(f"{WIREGUARD_DEVICE_PREFIX}*/tun_flags")):
            return Obstacle(
                "it doesn't use the kernel's WireGuard, and wireguard-go could deadlock the writes",
                "boot a kernel with WireGuard",
            )
        return None

    def _setup_obstacle(self) -> Obstacle | None:
        if any((self.root / "etc/drbd.d").glob("*.res")) or self._has_foreign_disks():
            return Obstacle("it has DRBD resources of its own, whose handlers stackd would turn off", "use another node")
        if not self._shares_namespaces():
            return Obstacle(
                "its daemon has mounts or a network of its own, apart from the host's",
                "run the daemon on the host, without systemd settings such as PrivateTmp or ProtectSystem",
            )
        kind = self._filesystem_type()
        if kind not in _OVERWRITING_FILESYSTEMS:
            return Obstacle(
                f"its data directory is on {kind}, which may allocate blocks for each write",
                f"mount an ext4 or XFS filesystem at {self.directory}",
            )
        return None

    def _has_foreign_disks(self) -> bool:
        for disk in (self.root / "sys/block").glob("drbd*/slaves/*"):
            with suppress(FileNotFoundError):  # it has just been detached
                if not disk.name.startswith("loop"):
                    return True
                file = Path((disk / "loop/backing_file").read_text().strip())
                if not file.is_relative_to(self.directory.resolve()):
                    return True
        return False

    def _shares_namespaces(self) -> bool:
        processes = self.root / "proc"
        return all(
            (processes / "self/ns" / kind).readlink() == (processes / "1/ns" / kind).readlink() for kind in ("mnt", "net")
        )

    def _filesystem_type(self) -> str:
        device = self._nearest_directory().stat().st_dev
        number = f"{os.major(device)}:{os.minor(device)}"
        for line in (self.root / "proc/self/mountinfo").read_text(errors="replace").splitlines():
            if line.split()[2] == number:
                return line.partition(" - ")[2].split()[0]
        return "btrfs or a similar filesystem"  # its subvolumes have device numbers of their own

    def _module(self, release: str, name: str) -> str:
        """Return the path from which a kernel would load a module, within its directory of modules, or ""."""
        for index in ("modules.dep", "modules.builtin"):
            path = self.root / "lib/modules" / release / index
            with suppress(FileNotFoundError):
                if found := _find_module(path, path.stat().st_mtime_ns, name):
                    return found
        return ""


def has_loaded_module() -> bool:
    """Return True if the kernel has loaded DRBD. Raises OSError for another version than 8.4."""
    version = _loaded_version(Path("/"))
    if version and not version.startswith(_VERSION):
        raise OSError(errno.EPROTO, f"the kernel has loaded DRBD {version}, and not its own 8.4")
    return bool(version)


def prepare_module(run: Run) -> None:
    """Load DRBD, with a helper that does nothing. Exit code 0 is no answer to `fence-peer`, so the writes stay frozen."""
    if not has_loaded_module():
        run("modprobe", "drbd")
        has_loaded_module()
    Path("/sys/module/drbd/parameters/usermode_helper").write_text("/bin/true")


def _program_obstacle() -> Obstacle | None:
    missing = " ".join(dict.fromkeys(package for name, package in _PACKAGES.items() if find_program(name) is None))
    if not missing:
        return None
    return Obstacle(f"it lacks {missing.replace(' ', ', ')}", f"run `apt-get install --no-install-recommends {missing}` there")


def _loaded_version(root: Path) -> str:
    try:
        return (root / "sys/module/drbd/version").read_text().strip()
    except FileNotFoundError:
        return ""


def _is_own(module: str) -> bool:
    return module.startswith("kernel/")


@lru_cache(maxsize=16)
def _find_module(index: Path, _modified_ns: int, name: str) -> str:
    found = re.search(rf"^[^:\s]*/{name}\.ko[^:\s]*", index.read_text(errors="replace"), re.MULTILINE)
    return found[0] if found else ""


def _version_key(release: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", release)]
