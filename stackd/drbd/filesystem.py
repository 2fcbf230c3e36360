"""The ext4 filesystem on a copy's device.

Whatever may block on a frozen device runs in a child process. A thread that blocks there would keep the daemon from exiting,
and only the next daemon could resume the writes.
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from stackd.drbd.programs import Run

_FEATURES = (
    "none,has_journal,ext_attr,meta_bg,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,huge_file,"
    "dir_nlink,extra_isize,metadata_csum"
)
"""They are listed, because a newer host's defaults might not mount on the other node. Without `meta_bg`, growing would zero
blocks through the device.
"""


def make(run: Run, device: Path) -> None:
    run("mkfs.ext4", "-q", "-F", "-T", "default", "-b", 4096, "-m", 1, "-O", _FEATURES, "-E", "nodiscard", device)


def mount(run: Run, device: Path, root: Path) -> None:
    """Mount the filesystem, such that it never asks the device to zero blocks: a loop device would punch holes for that."""
    root.mkdir(exist_ok=True)
    setting = f"/sys/fs/ext4/{device.name}/extent_max_zeroout_kb"
    script = 'mount -t ext4 -o nodiscard,noinit_itable,errors=remount-ro "$1" "$2" && echo 0 >"$3"'
    run("sh", "-c", script, "mount", device, root, setting)  # one program, so that a killed daemon can't omit the setting


def unmount(run: Run, root: Path) -> None:
    if is_mounted(root):
        run("umount", root)
    if root.exists():
        run("rmdir", root)  # this also detaches the mount's copies in other namespaces, which would keep the device open


def fill_device(run: Run, device: Path) -> None:
    """Extend the mounted filesystem to the size of its device, if it is smaller."""
    run("resize2fs", device)


def is_mounted(root: Path) -> bool:
    with open("/proc/self/mountinfo", "rb") as lines:
        return any(line.split()[4] == bytes(root) for line in lines)


def used_share(root: Path) -> float:
    """Return how full the mounted filesystem is, from 0 to 1, in space or in inodes. ext4 answers from memory."""
    with suppress(OSError, ZeroDivisionError):
        stats = os.statvfs(root)
        used = stats.f_blocks - stats.f_bfree
        return max(used / (used + stats.f_bavail), 1 - stats.f_favail / stats.f_files)
    return 0.0
