"""Mounts of a task's volumes, configs and secrets, and the seeding of empty volumes from the image.

This runs after pivot_root, while descriptors of host directories are still open. Every target is therefore resolved with
`realpath` first, which keeps an image's symlinks, including those through /proc/self/fd, inside the task's root.
"""

from __future__ import annotations

import errno
import fcntl
import os
import stat

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.rootfs.users import group_id, user_id

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Sequence

    from stackd.agent.executor.monitor.plan import FilePlan, MountPlan

_STAGING = "/dev/.files"
_COPY_BYTES = 1 << 30
_COPIED_XATTRS = ("security.capability", "user.")


def open_source(mount: MountPlan, tree: int) -> int:
    """Return a file descriptor for the source of a mount, or -1 for a tmpfs. `tree` is its cloned mount tree, or -1."""
    if tree >= 0 or not mount.source:
        return tree
    source = os.open(mount.source, os.O_PATH)
    for name in filter(None, mount.subpath.split("/")):
        # Open one component at a time with O_NOFOLLOW, so that a symlink cannot escape the volume.
        above, source = source, os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=source)
        os.close(above)
    return source


def mount_volumes(mounts: Sequence[tuple[MountPlan, int]]) -> None:
    """Populate empty volumes from the image, then mount all volumes, parents first.

    Each mount comes with the file descriptor of its source.
    """
    for mount, source in mounts:
        if mount.fill:
            _seed(os.path.realpath(mount.target), f"/proc/self/fd/{source}/.")
    for mount, source in sorted(mounts, key=lambda pair: os.path.realpath(pair[0].target)):
        target = os.path.realpath(mount.target)
        if not mount.source:
            _mount_tmpfs(mount, target)
            continue
        make_target(target, directory=stat.S_ISDIR(os.fstat(source).st_mode))
        if mount.propagation:
            kernel.move_mount(source, target)
            kernel.mount(None, target, None, kernel.PROPAGATION[mount.propagation])
        else:
            kernel.bind(f"/proc/self/fd/{source}", target)
        if mount.read_only:
            kernel.make_read_only(target)


def _mount_tmpfs(mount: MountPlan, target: str) -> None:
    """Mount a tmpfs. As with runc, its default mode is that of the directory that it covers."""
    mode = mount.tmpfs_mode or (stat.S_IMODE(os.stat(target).st_mode) if os.path.isdir(target) else 0o1777)
    make_target(target, directory=True)
    options = mount.tmpfs_options
    flags = kernel.MS_NODEV | (kernel.MS_RDONLY if mount.read_only else 0) | (kernel.MS_NOEXEC if "noexec" in options else 0)
    flags |= sum(kernel.ATIME_FLAGS.get(option, 0) for option in options) | (0 if "suid" in options else kernel.MS_NOSUID)
    size = f",size={mount.size_bytes}" if mount.size_bytes else ""
    values = "".join(f",{option}" for option in options if "=" in option)
    kernel.mount("tmpfs", target, "tmpfs", flags, f"mode={mode:o}{size}{values}")


def mount_configs_and_secrets(files: tuple[FilePlan, ...]) -> None:
    """Write configs and secrets to a tmpfs and bind-mount each read-only at its target, so that they never reach a disk."""
    if not files:
        return
    os.mkdir(_STAGING)
    kernel.mount("tmpfs", _STAGING, "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV, "mode=700")
    for number, file in enumerate(sorted(files, key=lambda file: file.target)):
        path, target = f"{_STAGING}/{number}", os.path.realpath(file.target)
        write_file(path, file)
        make_target(target, directory=False)
        kernel.bind(path, target, read_only=True)
    kernel.unmount(_STAGING)
    os.rmdir(_STAGING)


def write_file(path: str, file: FilePlan) -> None:
    """Create a file at `path` with the content, owner and mode of `file`."""
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    left = memoryview(file.data)
    while left:
        left = left[os.write(descriptor, left) :]
    os.fchown(descriptor, user_id(file.uid), group_id(file.gid))
    os.fchmod(descriptor, file.mode)
    os.close(descriptor)


def make_target(path: str, *, directory: bool) -> None:
    """Create a mount point with its parents, unless it exists."""
    os.makedirs(path if directory else os.path.dirname(path), exist_ok=True)
    if not os.path.exists(path):
        os.close(os.open(path, os.O_RDONLY | os.O_CREAT, 0o644))


def _seed(directory: str, volume: str) -> None:
    """Copy a directory of the image into a volume if that is empty. A replica that starts meanwhile waits for the copy."""
    if not os.path.isdir(directory):
        return
    lock = os.open(volume, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not os.listdir(volume):
            _copy_directory(directory, volume, {})
            _copy_metadata(directory, volume)
    finally:
        os.close(lock)


def _copy_directory(source: str, target: str, copies: dict[tuple[int, int], str]) -> None:
    """Copy a directory's content, except devices and sockets. `copies` maps inodes to their first copy, to keep hard links."""
    for name in os.listdir(source):
        original, copy = f"{source}/{name}", f"{target}/{name}"
        status = os.lstat(original)
        if stat.S_ISDIR(status.st_mode):
            os.mkdir(copy)
            _copy_directory(original, copy, copies)
        elif stat.S_ISLNK(status.st_mode):
            os.symlink(os.readlink(original), copy)
        elif stat.S_ISFIFO(status.st_mode):
            os.mkfifo(copy)
        elif not stat.S_ISREG(status.st_mode):
            continue
        elif status.st_nlink > 1 and (first := copies.setdefault((status.st_dev, status.st_ino), copy)) != copy:
            os.link(first, copy, follow_symlinks=False)
        else:
            with open(original, "rb", buffering=0) as reader, open(copy, "xb", buffering=0) as writer:
                while os.sendfile(writer.fileno(), reader.fileno(), None, _COPY_BYTES):
                    pass
        _copy_metadata(original, copy)


def _copy_metadata(original: str, copy: str) -> None:
    """Copy owner, mode, file capabilities and times, in this order because chown clears setuid bits and capabilities."""
    status = os.lstat(original)
    os.chown(copy, status.st_uid, status.st_gid, follow_symlinks=False)
    if not stat.S_ISLNK(status.st_mode):
        os.chmod(copy, stat.S_IMODE(status.st_mode))
        try:
            for name in os.listxattr(original):
                if name.startswith(_COPIED_XATTRS):
                    os.setxattr(copy, name, os.getxattr(original, name))
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EPERM):
                raise
    os.utime(copy, ns=(status.st_atime_ns, status.st_mtime_ns), follow_symlinks=False)
