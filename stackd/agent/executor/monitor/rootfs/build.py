"""The task's own file tree: an overlay over a directory or over the host's root, with its own /proc, /dev, /tmp and volumes.

Runs in the task's new mount namespace, so all of it vanishes with the task. Targets are resolved only after pivot_root:
a symbolic link in the task's tree can never lead to a path of the host.

The host's root can't be an overlay's lower directory while the upper one lies on the same file system (the kernel refuses
overlapping layers). Therefore it first becomes a read-only overlay of its own, and that is the lower directory. Where
the kernel can't stack that deep (the host's root is an overlay already), what the task writes is kept in memory instead.
"""

from __future__ import annotations

import errno
import os
import stat

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.disk import is_full
from stackd.agent.executor.monitor.rootfs import cgroups as groups
from stackd.agent.executor.monitor.rootfs import devices
from stackd.agent.executor.monitor.rootfs import kernel_files as system
from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from stackd.agent.executor.monitor.rootfs.users import group_id, user_id

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import FilePlan, MountPlan, Plan

_PRIVATE_PLACES = ("/proc", "/sys", "/dev", "/run", "/tmp")
"""Top directories of the host that a task gets new and empty."""

_NOT_FILES = """
autofs bpf binfmt_misc cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs fuse.lxcfs fusectl hugetlbfs mqueue nsfs
overlay proc pstore rpc_pipefs securityfs sysfs tracefs
"""
"""Kinds of mounts on the host that hold no files a task might need (overlays are other containers' roots)."""

_COPY_BYTES = 1 << 20


def build(plan: Plan) -> None:
    """Make the plan's root and enter it. The current directory is the task's; a plain OSError says what failed."""
    trees = [kernel.open_tree(mount.source) if mount.propagation else -1 for mount in plan.mounts]
    nodes = devices.find(plan)
    limits = groups.find(plan)
    kernel.mount(None, "/", None, kernel.MS_REC | kernel.MS_PRIVATE)
    for name in ("root", "stage", "upper", "work", "tmp"):
        os.mkdir(name)
    os.chmod("tmp", 0o1777)  # noqa: S103 - it becomes the task's /tmp
    kernel.mount("tmpfs", "stage", "tmpfs", kernel.MS_NODEV, "mode=755")
    lent = {name: os.open(name, os.O_PATH) for name in ("/sys", "/dev")} if plan.rootless else {}
    if plan.layers:
        _lay_image(plan.layers, ",userxattr" if plan.rootless else "")
    else:
        _overlay(plan.lower, "root", 0)
    if plan.lower == "/":
        _empty(plan.emptied)
        _lay_host_mounts(plan)
    os.mkdir("stage/empty")
    temporary = [os.open("tmp", os.O_PATH)] if plan.lower == "/" else []
    sources = [_source(mount, tree) for mount, tree in zip(plan.mounts, trees, strict=True)]
    host = os.open("/", os.O_PATH)
    os.chdir("root")
    kernel.pivot_root(".", ".")
    # The host's root now lies invisibly on top of ours; it is let go once everything has been bound out of it.
    os.chdir("/")
    system.make_directories(plan, lent)
    groups.show(limits, writable=plan.rights.privileged)
    devices.make(nodes)
    for descriptor in temporary:
        os.makedirs("/tmp", exist_ok=True)
        kernel.bind(f"/proc/self/fd/{descriptor}", "/tmp")
    for file in plan.etc:
        _write_new(file)
    _lay_volumes(plan.mounts, sources)
    _lay_files(plan.files)
    if not plan.host_network:
        system.open_network()
    for path, value in plan.sysctls:
        system.set_value(path, value)
    if not plan.rights.privileged:
        system.protect_kernel_files()
    os.chdir(host)
    kernel.unmount(".")
    os.chdir("/")
    for descriptor in (host, *lent.values(), *temporary, *(source for source in sources if source >= 0)):
        os.close(descriptor)


def make_read_only(plan: Plan) -> None:
    """Let the task write nowhere but into its volumes and /dev. To be called when all is laid out."""
    places = ("/proc", "/sys", "/dev", *(os.path.realpath(mount.target) for mount in plan.mounts))
    for point in sorted({mount.path for mount in mounts()}):
        if _inside(point, places):
            continue
        try:
            kernel.make_read_only(point)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EINVAL):
                raise
            # Another mount covers this one, so nobody can reach it.


def _source(mount: MountPlan, tree: int) -> int:
    """The open source of a mount; -1 for a tmpfs."""
    if tree >= 0 or not mount.source:
        return tree
    source = os.open(mount.source, os.O_PATH)
    for name in filter(None, mount.subpath.split("/")):
        # Step by step and through no link: what is in a volume must not lead out of it.
        above, source = source, os.open(name, os.O_PATH | os.O_NOFOLLOW, dir_fd=source)
        os.close(above)
    return source


def _lay_image(layers: tuple[str, ...], further: str) -> None:
    """The layers of an image under the task's root. Their paths would be too long for the kernel, which takes a page of
    options: it is told their numbers, and what `further` options say."""
    opened = [os.open(layer, os.O_PATH) for layer in layers]
    lower = ":".join(f"/proc/self/fd/{descriptor}" for descriptor in opened)
    _mount_writable(lower + further, None, "root", 0, apart=False)
    for descriptor in opened:
        os.close(descriptor)


def _overlay(lower: str, target: str, number: int) -> None:
    """The same for a directory of the host, which may hold the one that is written to."""
    _mount_writable(_escaped(lower), os.stat(lower), target, number, apart=True)


def _mount_writable(lower: str, below: os.stat_result | None, target: str, number: int, *, apart: bool) -> None:
    """Mount an overlay over `lower` (in the form of an option) at `target`; what is written goes to disk, or to memory where
    that can't be. Its top is as `below`; without that it's root's, and everybody may look into it."""
    upper, work = f"upper/{number}", f"work/{number}"
    os.mkdir(upper)
    os.mkdir(work)
    _like(upper, below)
    try:
        _mount_on_disk(_lower_apart(lower, number) if apart else lower, upper, work, target)
    except OSError as error:
        if is_full(error):
            raise
        upper, work = f"stage/upper{number}", f"stage/work{number}"
        os.mkdir(upper)
        os.mkdir(work)
        _like(upper, below)
        _mount_overlay(lower, upper, work, target, "")


def _mount_on_disk(lower: str, upper: str, work: str, target: str) -> None:
    """What a task writes goes with it, so nothing of it has to be forced to disk. Before Linux 5.10 that can't be said."""
    try:
        _mount_overlay(lower, upper, work, target, ",volatile")
    except OSError as error:
        if error.errno != errno.EINVAL:
            raise
        _mount_overlay(lower, upper, work, target, "")


def _lower_apart(lower: str, number: int) -> str:
    """`lower` as a read-only overlay of its own (with an empty second layer, which the kernel wants)."""
    empty, apart = f"stage/empty{number}", f"stage/lower{number}"
    os.mkdir(empty)
    os.mkdir(apart)
    kernel.mount("overlay", apart, "overlay", kernel.MS_RDONLY, f"lowerdir={lower}:{empty}")
    return apart


def _mount_overlay(lower: str, upper: str, work: str, target: str, more: str) -> None:
    options = f"lowerdir={lower},upperdir={upper},workdir={work}{more}"
    kernel.mount("overlay", target, "overlay", kernel.MS_NODEV, options)
    if os.statvfs(target).f_flag & os.ST_RDONLY:  # so the kernel mounts it if there is no room for what it needs to write
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), upper)


def _escaped(path: str) -> str:
    """A path as an overlay option: backslash, colon and comma have meanings there."""
    for character in "\\:,":
        path = path.replace(character, "\\" + character)
    return path


def _like(path: str, model: os.stat_result | None) -> None:
    if model is None:
        return
    os.chown(path, model.st_uid, model.st_gid)
    os.chmod(path, stat.S_IMODE(model.st_mode))


def _empty(places: tuple[str, ...]) -> None:
    """Give the task new and empty directories in the place of the host's."""
    for number, place in enumerate(places):
        os.mkdir(f"empty{number}")
        _like(f"empty{number}", os.stat(place))
        kernel.bind(f"empty{number}", f"root{place}")


def _lay_host_mounts(plan: Plan) -> None:
    """Over the host's root: its other file systems in the same way, and nothing of the daemon's own directory."""
    for number, (path, read_only) in enumerate(_host_mounts(plan), start=1):
        target = f"root{path}"
        if path in plan.shown:
            _make_target(target, directory=os.path.isdir(path))
        if not os.path.exists(target):
            continue  # its mount point belongs to a mount that was left out (a chroot's /sys, say)
        if read_only or not os.path.isdir(target):
            kernel.bind(path, target, read_only=True)
            continue
        try:
            _overlay(path, target, number)
        except OSError as error:
            if is_full(error):
                raise
            # A file system that can't be a layer (some network ones): shown as it is, but not writable.
            kernel.bind(path, target, read_only=True)
    if os.path.isdir(f"root{plan.hidden}"):
        kernel.mount("tmpfs", f"root{plan.hidden}", "tmpfs", kernel.MS_RDONLY, "mode=000,size=4k")


def _host_mounts(plan: Plan) -> list[tuple[str, bool]]:
    """The host's file systems below /, and what is shown of emptied directories: path, whether read-only. Outer ones first; of
    stacked ones the last."""
    found = {path: False for path in plan.shown if _inside(path, plan.emptied)}
    no_files = _NOT_FILES.split()
    for mount in mounts():
        left_out = (*_PRIVATE_PLACES, plan.hidden, *(() if _inside(mount.path, plan.shown) else plan.emptied))
        if mount.path != "/" and mount.kind not in no_files and not _inside(mount.path, left_out):
            found[mount.path] = mount.read_only
    return sorted(found.items())


def _inside(path: str, places: tuple[str, ...]) -> bool:
    return any(path == place or path.startswith(place + "/") for place in places if place)


def _write_new(file: FilePlan) -> None:
    """Write a file of the root itself in the place of whatever is there (often a link to somewhere else)."""
    os.makedirs(os.path.dirname(file.target), exist_ok=True)
    try:
        os.unlink(file.target)
    except FileNotFoundError:
        pass
    _write(file.target, file)


def _write(path: str, file: FilePlan) -> None:
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    left = memoryview(file.data)
    while left:
        left = left[os.write(descriptor, left) :]
    os.fchown(descriptor, user_id(file.uid), group_id(file.gid))
    os.fchmod(descriptor, file.mode)
    os.close(descriptor)


def _lay_volumes(mounts: tuple[MountPlan, ...], sources: list[int]) -> None:
    """Mount in the order of targets, so that one may lie inside another."""
    for mount, source in sorted(zip(mounts, sources, strict=True), key=lambda pair: pair[0].target):
        if not mount.source:
            os.makedirs(mount.target, exist_ok=True)
            size = f",size={mount.size_bytes}" if mount.size_bytes else ""
            flags = kernel.MS_NOSUID | kernel.MS_NODEV | (kernel.MS_RDONLY if mount.read_only else 0)
            kernel.mount("tmpfs", mount.target, "tmpfs", flags, f"mode={mount.tmpfs_mode or 0o1777:o}{size}")
            continue
        if mount.propagation:
            _make_target(mount.target, directory=stat.S_ISDIR(os.fstat(source).st_mode))
            kernel.move_mount(source, mount.target)
            kernel.mount(None, mount.target, None, kernel.PROPAGATION[mount.propagation])
            if mount.read_only:
                kernel.make_read_only(mount.target)
            continue
        path = f"/proc/self/fd/{source}"
        _make_target(mount.target, directory=stat.S_ISDIR(os.stat(path).st_mode))
        if mount.fill and not os.listdir(path):
            _copy_tree(mount.target, path)
        kernel.bind(path, mount.target, read_only=mount.read_only)


def _lay_files(files: tuple[FilePlan, ...]) -> None:
    """Configs and secrets: held by one tmpfs, each bound read-only to its target. Nothing of them reaches a disk."""
    if not files:
        return
    staging = "/run/.files"
    os.mkdir(staging)
    kernel.mount("tmpfs", staging, "tmpfs", kernel.MS_NOSUID | kernel.MS_NODEV | kernel.MS_NOEXEC, "mode=700")
    for number, file in enumerate(sorted(files, key=lambda file: file.target)):
        path = f"{staging}/{number}"
        _write(path, file)
        _make_target(file.target, directory=False)
        kernel.bind(path, file.target, read_only=True)
    kernel.unmount(staging)
    os.rmdir(staging)


def _make_target(path: str, *, directory: bool) -> None:
    if directory:
        os.makedirs(path, exist_ok=True)
        return
    os.makedirs(os.path.dirname(path) or "/", exist_ok=True)
    os.close(os.open(path, os.O_RDONLY | os.O_CREAT, 0o644))


def _copy_tree(source: str, target: str) -> None:
    """Copy the content of a directory with owners and modes; links stay links, devices and sockets are left out."""
    _like(target, os.stat(source))
    for entry in os.scandir(source):
        path = f"{target}/{entry.name}"
        if entry.is_symlink():
            os.symlink(os.readlink(entry.path), path)
        elif entry.is_dir():
            os.mkdir(path)
            _copy_tree(entry.path, path)
        elif entry.is_file():
            with open(entry.path, "rb") as reader, open(path, "wb") as writer:
                while chunk := reader.read(_COPY_BYTES):
                    writer.write(chunk)
            _like(path, entry.stat())
