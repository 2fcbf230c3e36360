"""Setup of a task's root filesystem: an overlay on an image, a directory or the host's root, plus /proc, /dev, /tmp and
volumes.

This runs in the task's new mount namespace, so all mounts disappear with the task. Mount targets are resolved only after
pivot_root, so a symlink in the task's filesystem can never point to a host path.

The kernel rejects overlapping layers, so the host's root cannot be the lower directory while the upper directory is on the same
filesystem. The root is therefore first mounted as a read-only overlay, which serves as the lower directory. If the kernel
cannot stack that deep (the host's root is already an overlay), the task's writes go to a tmpfs instead.

A task may take over the upper directories of an earlier one (`process.containers`). It then never starts without them, and the
links that the earlier task has left in them can't lead a mount astray.
"""

from __future__ import annotations

import errno
import os
import stat

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.monitor.disk import is_disk_full
from stackd.agent.executor.monitor.rootfs import cgroups, devices, kernel_files, volumes
from stackd.agent.executor.monitor.rootfs.mountinfo import mounts

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import FilePlan, MonitorPlan

_PRIVATE_DIRECTORIES = ("/proc", "/sys", "/dev", "/run", "/tmp")
"""Top-level host directories that are replaced with new, empty ones in a task."""

_SKIPPED_FILESYSTEMS = """
autofs bpf binfmt_misc cgroup cgroup2 configfs debugfs devpts devtmpfs efivarfs fuse.lxcfs fusectl hugetlbfs mqueue nsfs
overlay proc pstore rpc_pipefs securityfs sysfs tracefs
"""
"""Filesystem types that are not mounted into a task: pseudo-filesystems, and overlays (other containers' roots)."""

_SKELETON = {"": 0o755, "etc": 0o755, "home": 0o755, "root": 0o700, "var": 0o755, "var/log": 0o755, "var/tmp": 0o1777}
"""Empty directories that programs expect, with their modes."""


def build(plan: MonitorPlan) -> None:
    """Build a task's root filesystem with all its mounts, and pivot_root into it. The working directory must be the task's
    state directory. Raises OSError.
    """
    trees = [kernel.open_tree(mount.source) if mount.propagation else -1 for mount in plan.mounts]
    nodes = devices.find_devices(plan)
    limits = cgroups.open_cgroups(plan)
    kernel.mount(None, "/", None, kernel.MS_REC | kernel.MS_PRIVATE)
    for name in ("root", "stage", "work"):
        os.mkdir(name)
    os.makedirs(plan.container or "upper", exist_ok=True)  # a daemon of 2.0 leaves this to the monitor
    tmp = os.path.join(plan.container, "tmp")
    os.makedirs(tmp, exist_ok=True)
    os.chmod(tmp, 0o1777)  # noqa: S103 - it becomes the task's /tmp
    kernel.mount("tmpfs", "stage", "tmpfs", kernel.MS_NODEV, "mode=755")
    host_fds = {name: os.open(name, os.O_PATH) for name in ("/sys", "/dev")} if plan.rootless else {}
    if plan.layers:
        _mount_image_layers(plan)
    else:
        _overlay(plan, _make_skeleton() if "/" in plan.emptied else plan.lower, "/")
    if plan.lower == "/":
        _mask_directories(plan)
        _mount_host_filesystems(plan)
    os.mkdir("stage/empty")
    temporary = [os.open(tmp, os.O_PATH)] if plan.lower == "/" else []
    sources = [volumes.open_source(mount, tree) for mount, tree in zip(plan.mounts, trees, strict=True)]
    staged = _stage_etc_files(plan.etc) if plan.layers else []
    host = os.open("/", os.O_PATH)
    os.chdir("root")
    kernel.pivot_root(".", ".")
    # The old root is now stacked on top of the new one. It is unmounted after all bind mounts from it have been made.
    os.chdir("/")
    kernel_files.mount_pseudo_filesystems(plan, host_fds)
    cgroups.mount_cgroups(limits, writable=plan.rights.privileged)
    devices.create_devices(nodes)
    for descriptor in temporary:
        os.makedirs("/tmp", exist_ok=True)
        kernel.bind(f"/proc/self/fd/{descriptor}", "/tmp")
    if plan.layers:
        _add_docker_files(plan.etc)
    for file in () if plan.layers else plan.etc:
        volumes.write_file(_cleared(file.target), file)
    volumes.mount_volumes(list(zip(plan.mounts, sources, strict=True)))
    _mount_etc_files(plan, staged)
    volumes.mount_configs_and_secrets(plan.files)
    if not plan.host_network:
        kernel_files.set_default_network_sysctls()
    for path, value in plan.sysctls:
        kernel_files.write_sysctl(path, value)
    if not plan.rights.privileged:
        kernel_files.protect_kernel_files()
    os.chdir(host)
    kernel.unmount(".")
    os.chdir("/")
    for descriptor in (host, *host_fds.values(), *temporary, *staged, *(source for source in sources if source >= 0)):
        os.close(descriptor)


def make_read_only(plan: MonitorPlan) -> None:
    """Remount everything read-only except /proc, /sys, /dev and the task's volumes. Call this after all other setup."""
    directories = ("/proc", "/sys", "/dev", *(os.path.realpath(mount.target) for mount in plan.mounts))
    for point in sorted({mount.path for mount in mounts()}):
        if _is_under(point, directories):
            continue
        try:
            kernel.make_read_only(point)
        except OSError as error:
            if error.errno not in (errno.ENOENT, errno.EINVAL):
                raise
            # The mount is hidden by another mount, so the task cannot reach it.


def _mount_image_layers(plan: MonitorPlan) -> None:
    """Mount the image layers as the task's root filesystem.

    The layers are passed as /proc/self/fd paths, because mount options are limited to one page.
    """
    opened = [os.open(layer, os.O_PATH) for layer in plan.layers]
    lower = ":".join(f"/proc/self/fd/{descriptor}" for descriptor in opened)
    _mount_writable(plan, lower + (",userxattr" if plan.rootless else ""), None, "/")
    if not plan.rootless:  # layers contain only harmless devices, which programs use in chroot directories
        kernel.mount(None, "root", None, kernel.MS_BIND | kernel.MS_REMOUNT)
    for descriptor in opened:
        os.close(descriptor)


def _overlay(plan: MonitorPlan, lower: str, path: str) -> None:
    """Mount a writable overlayfs at the task's `path`, on top of the host directory `lower`. This works even if the upper
    directory is inside `lower`.
    """
    _mount_writable(plan, _escaped(lower), os.stat(lower), path)


def _mount_writable(plan: MonitorPlan, lower: str, below: os.stat_result | None, path: str) -> None:
    """Mount a writable overlay at the task's `path`, with `lower` as the lowerdir option.

    The upper directory is on disk if possible, otherwise on a tmpfs. It takes its owner and mode from `below`, which is None
    for an image, and defaults to root-owned and world-readable.
    """
    uppers, target = plan.container or "upper", f"root{path}"
    number = _upper_numbers(plan).get(path)
    is_new = number is None
    if number is None:
        number = 1 + max((int(name) for name in os.listdir(uppers) if name.isdigit()), default=-1)
        os.mkdir(f"{uppers}/{number}")
        _copy_owner_and_mode(f"{uppers}/{number}", below)
    upper, count = f"{uppers}/{number}", len(os.listdir("work"))
    os.mkdir(f"work/{count}")
    try:
        # With `redirect_dir`, a renamed directory of the host would escape the masks of the next task in this container.
        on_disk = lower if below is None else f"{_mount_read_only_lower(lower, count)},redirect_dir=off"
        _mount_on_disk(plan, on_disk, upper, f"work/{count}", target)
    except OSError as error:
        if is_disk_full(error) or not is_new:
            raise
        if number:  # that of the root stays empty, which shows that the container can't be kept
            os.rmdir(upper)
        upper, work = f"stage/upper{count}", f"stage/work{count}"
        os.mkdir(upper)
        os.mkdir(work)
        _copy_owner_and_mode(upper, below)
        _mount_overlay(lower, upper, work, target, "")
        return
    if is_new and number:
        os.symlink(path, f"{upper}.target")


def _upper_numbers(plan: MonitorPlan) -> dict[str, int]:
    """Return the numbers of the upper directories that the task has taken over, by path. The host's mounts may have changed."""
    names = os.listdir(plan.container) if plan.container else []
    links = (name for name in names if name.endswith(".target"))
    numbers = {os.readlink(f"{plan.container}/{name}"): int(name.removesuffix(".target")) for name in links}
    return numbers | {"/": 0} if "0" in names else numbers


def _mount_on_disk(plan: MonitorPlan, lower: str, upper: str, work: str, target: str) -> None:
    """Mount an overlay without an index, which would tie it to one `work`. A volatile one needs Linux 5.10."""
    try:
        _mount_overlay(lower, upper, work, target, ",index=off,volatile" if plan.is_volatile else ",index=off")
    except OSError as error:
        if error.errno != errno.EINVAL or not plan.is_volatile:
            raise
        _mount_overlay(lower, upper, work, target, ",index=off")


def _mount_read_only_lower(lower: str, number: int) -> str:
    """Mount `lower` as a read-only overlayfs and return its path, which can be a lower layer even if `lower` contains the upper
    directory. The kernel requires a second layer, which is left empty.
    """
    empty, separate_lower = f"stage/empty{number}", f"stage/lower{number}"
    os.mkdir(empty)
    os.mkdir(separate_lower)
    kernel.mount("overlay", separate_lower, "overlay", kernel.MS_RDONLY, f"lowerdir={lower}:{empty}")
    return separate_lower


def _mount_overlay(lower: str, upper: str, work: str, target: str, more: str) -> None:
    options = f"lowerdir={lower},upperdir={upper},workdir={work}{more}"
    kernel.mount("overlay", target, "overlay", kernel.MS_NODEV, options)
    if os.statvfs(target).f_flag & os.ST_RDONLY:  # overlayfs falls back to read-only when the disk is full
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC), upper)


def _escaped(path: str) -> str:
    """Escape backslashes, colons and commas in a path for use in an overlayfs mount option."""
    for character in "\\:,":
        path = path.replace(character, "\\" + character)
    return path


def _copy_owner_and_mode(path: str, model: os.stat_result | None) -> None:
    if model is None:
        return
    os.chown(path, model.st_uid, model.st_gid)
    os.chmod(path, stat.S_IMODE(model.st_mode))


def _make_skeleton() -> str:
    """Create a minimal directory tree (/etc, /home, /var and so on) and return its path. It is the overlayfs lower layer of a
    task that may see only selected host paths.
    """
    for name, mode in _SKELETON.items():
        os.mkdir(f"skeleton/{name}")
        os.chmod(f"skeleton/{name}", mode)
    os.symlink("/run", "skeleton/var/run")
    return "skeleton"


def _is_replaced(plan: MonitorPlan, path: str) -> bool:
    """Return True if an earlier task has put a link on the way to a host path. Before pivot_root, it could lead anywhere.

    The link hides the host's directory of that name, so nothing below it needs to be mounted or masked.
    """
    if not plan.container:
        return False
    root = os.path.realpath("root")
    return os.path.realpath(root + path) not in (root + path, root + os.path.realpath(path))


def _mask_directories(plan: MonitorPlan) -> None:
    """Mask the emptied host directories with empty directories."""
    for number, directory in enumerate(plan.emptied):
        if directory == "/" or _is_replaced(plan, directory) or (plan.container and not os.path.isdir(f"root{directory}")):
            continue
        os.mkdir(f"empty{number}")
        _copy_owner_and_mode(f"empty{number}", os.stat(directory))
        kernel.bind(f"empty{number}", f"root{directory}")


def _mount_host_filesystems(plan: MonitorPlan) -> None:
    """Add the host's other filesystems to the task's root as overlays, and mask the daemon's data directory."""
    for path, read_only in _host_mounts(plan):
        try:
            _mount_host_filesystem(plan, path, read_only=read_only)
        except OSError:
            if os.path.lexists(path):  # otherwise the host has removed it since the list was read
                raise
    if os.path.isdir(f"root{plan.hidden}") and not _is_replaced(plan, plan.hidden):
        kernel.mount("tmpfs", f"root{plan.hidden}", "tmpfs", kernel.MS_RDONLY, "mode=000,size=4k")


def _mount_host_filesystem(plan: MonitorPlan, path: str, *, read_only: bool) -> None:
    if _is_replaced(plan, path):
        return
    target = f"root{path}"
    if "/" in plan.emptied:
        _make_parents(os.path.dirname(path))
    if "/" in plan.emptied and os.path.islink(path):
        if not os.path.lexists(target):
            os.symlink(os.readlink(path), target)  # resolved in the task's root, so it reveals nothing
        return
    if path in plan.shown:
        volumes.make_target(target, directory=os.path.isdir(path))
    if not os.path.exists(target):
        return  # the mount point is inside a skipped mount, such as a chroot's /sys
    if read_only or not os.path.isdir(target):
        kernel.bind(path, target, read_only=True)
        return
    try:
        _overlay(plan, path, path)
    except OSError as error:
        if is_disk_full(error) or path in _upper_numbers(plan):
            raise
        # Some network filesystems cannot be an overlay layer, so bind-mount them read-only.
        kernel.bind(path, target, read_only=True)


def _make_parents(directory: str) -> None:
    """Create a host directory and its parents in the task's root, empty but with the host's owners and modes."""
    if not os.path.lexists(f"root{directory}"):
        _make_parents(os.path.dirname(directory))
        os.mkdir(f"root{directory}")
        _copy_owner_and_mode(f"root{directory}", os.stat(directory))


def _host_mounts(plan: MonitorPlan) -> list[tuple[str, bool]]:
    """Return (path, read-only) for each host path to add to a task's root filesystem: the host's mounts below /, and the paths
    that stay visible (`plan.shown`) in otherwise emptied directories.

    Parents come before their children. Of several mounts on one path, the last is used.
    """
    found = {path: False for path in plan.shown if _is_under(path, plan.emptied)}
    no_files = _SKIPPED_FILESYSTEMS.split()
    for mount in mounts():
        left_out = (*_PRIVATE_DIRECTORIES, plan.hidden, *(() if _is_under(mount.path, plan.shown) else plan.emptied))
        if mount.path != "/" and mount.kind not in no_files and not _is_under(mount.path, left_out):
            found[mount.path] = mount.read_only
    return sorted(found.items())


def _is_under(path: str, directories: tuple[str, ...]) -> bool:
    return any(path == directory or path.startswith(directory.rstrip("/") + "/") for directory in directories if directory)


def _stage_etc_files(files: tuple[FilePlan, ...]) -> list[int]:
    """Write an image's /etc/hostname and /etc/resolv.conf into the task's directory, and return descriptors for them."""
    for number, file in enumerate(files):
        volumes.write_file(f"etc{number}", file)
    return [os.open(f"etc{number}", os.O_PATH) for number in range(len(files))]


def _mount_etc_files(plan: MonitorPlan, staged: list[int]) -> None:
    """Bind-mount the task's generated /etc/hostname and /etc/resolv.conf, even over a volume at /etc, unless the service mounts
    something at the same path.
    """
    taken = {os.path.realpath(mount.target) for mount in plan.mounts}
    for file, descriptor in zip(plan.etc, staged, strict=False):
        if (target := os.path.realpath(file.target)) not in taken:
            volumes.make_target(target, directory=False)
            kernel.bind(f"/proc/self/fd/{descriptor}", target)


def _add_docker_files(files: tuple[FilePlan, ...]) -> None:
    """Add the files that Docker puts into every container, and create mount points for `files` and /etc/hosts."""
    for path in ("/.dockerenv", "/etc/hosts", *(file.target for file in files)):
        os.close(os.open(_cleared(path), os.O_WRONLY | os.O_CREAT, 0o755))
    os.symlink("/proc/mounts", _cleared("/etc/mtab"))


def _cleared(path: str) -> str:
    """Create the parents of a path in the task's root, remove any file, symlink or mount at it, and return its real path."""
    directory = os.path.realpath(os.path.dirname(path))
    os.makedirs(directory, exist_ok=True)
    path = os.path.join(directory, os.path.basename(path))
    try:
        os.unlink(path)
    except FileNotFoundError:
        pass
    except OSError as error:
        if error.errno != errno.EBUSY:
            raise
        kernel.unmount(path)  # the host has a mount there, as containers have at /etc/resolv.conf
        os.unlink(path)
    return path
