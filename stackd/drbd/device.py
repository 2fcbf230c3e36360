"""One copy of a mirror on this host: the look at it, and the steps that change it.

A look, and each step that changes DRBD's state, holds one lock. So a look never overtakes a step, not even one that a killed
daemon has left running. The work on the filesystem holds another lock, because it blocks for as long as the writes are frozen.
"""

from __future__ import annotations

import errno
import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from stackd.drbd import connection, filesystem, host
from stackd.drbd.files import CopyFiles
from stackd.drbd.programs import Run, holding
from stackd.drbd.status import (
    Generations,
    KernelState,
    parse_addresses,
    parse_events,
    parse_generations,
    state_in_kernel,
    state_on_disk,
)
from stackd.engine.state.values.mirrors import CopyState
from stackd.net.constants import MIRROR_PORTS

RUN_DIRECTORY = Path("/run/stackd-mirrors")
"""It has the locks and the mount points, which must not depend on a disk that may be full or failing."""

RESOURCE_PREFIX = "stackd-"

_LOOK_ATTEMPTS = 5

_DISK_OPTIONS = (
    "--fencing=resource-and-stonith",
    "--on-io-error=detach",
    "--discard-zeroes-if-aligned=no",
    # Catching up has at most 1 MiB queued ahead of a commit, and slows to 20 MiB/s while the volumes are in use.
    "--c-plan-ahead=10",
    "--c-fill-target=1M",
    "--resync-rate=20M",
    "--c-min-rate=20M",
    "--c-max-rate=150M",
)


@dataclass(frozen=True, slots=True)
class Look:
    """`copy.has_users` is always False, since the adapter knows no tasks."""

    copy: CopyState
    reserved_bytes: int = 0
    used_share: float = 0.0
    synced_percent: int = 0


class Device:
    """The copy whose files are in `directory`. `number` selects the device and the port when it is attached."""

    def __init__(self, name: str, directory: Path, run_directory: Path = RUN_DIRECTORY) -> None:
        self.files = CopyFiles(directory)
        self.resource = RESOURCE_PREFIX + name
        self._run_directory = run_directory / name
        self.root = self._run_directory / "root"
        """The mount point."""
        self._step_lock = self._run_directory / "steps"
        self._filesystem_lock = self._run_directory / "filesystem"

    def look(self) -> Look:
        with holding(self._step_lock) as run:
            kernel, generations = self._steady_state(run)
            reserved_bytes = 0
            with suppress(OSError):  # the kernel's state matters most when the disk has failed
                reserved_bytes = self.files.reserved_bytes()
            if kernel is None:
                return Look(state_on_disk(self.files.read_metadata()), reserved_bytes)
            is_mounted = filesystem.is_mounted(self.root)
            with _as_os_error():
                copy = state_in_kernel(kernel, generations, is_mounted=is_mounted)
            return Look(copy, reserved_bytes, filesystem.used_share(self.root) if is_mounted else 0.0, kernel.synced_percent)

    def create(self, number: int, size_bytes: int) -> None:
        """Make an empty filesystem in the reserved files, and mount it. Without a peer, nothing can freeze this."""
        with holding(self._step_lock) as run:
            self._reset(run, number, size_bytes)
            run("drbdsetup", "primary", number, "--force")
            filesystem.make(run, _path(number))
            filesystem.mount(run, _path(number), self.root)

    def reset(self, number: int, size_bytes: int) -> None:
        """Give the reserved files new metadata, and attach them."""
        with holding(self._step_lock) as run:
            self._reset(run, number, size_bytes)

    def attach(self, number: int) -> None:
        """Attach the files, with the size that they last had. DRBD would cut off the data beyond a smaller one."""
        with holding(self._step_lock) as run:
            metadata = self.files.read_metadata()
            if metadata is None:
                raise OSError(errno.EIO, f"the files in {self.files.directory} are damaged")
            self._attach(run, number, metadata.size_bytes)

    def promote(self) -> None:
        """Become the primary without a peer. DRBD can't know that the leader has allowed it, so this takes force."""
        self._step("primary", "--force")

    def demote(self) -> None:
        self._step("secondary")

    def resume(self) -> None:
        self._step("resume-io")

    def drop_disk(self) -> None:
        self._step("detach", "--force")

    def grow(self, size_bytes: int) -> None:
        """Extend the device into its reserved file. `fill_device` then extends the filesystem."""
        with holding(self._step_lock) as run:
            for loop in run("losetup", "--noheadings", "--output=NAME", "--associated", self.files.data).split():
                run("losetup", "--set-capacity", loop)
            run("drbdsetup", "resize", self._minor(run), f"--size={size_bytes // 1024}K", "--assume-peer-has-space")

    def connect(self, number: int, address: str, peer_address: str, secret: str) -> None:
        with holding(self._step_lock) as run:
            host.prepare_module(run)
            connection.connect(self.resource, connection.Ends(address, peer_address, MIRROR_PORTS[number]), secret)

    def disconnect(self) -> None:
        """Cut the link. Without force, the secondary would outdate itself, and the primary would go on alone."""
        with holding(self._step_lock) as run:
            if addresses := parse_addresses(run("drbdsetup", "show", self.resource)):
                run("drbdsetup", "disconnect", *addresses, "--force")

    def tear_down(self) -> None:
        """Remove the device, which must be disconnected and unmounted. Its loop devices go with it."""
        with holding(self._step_lock) as run:
            run("drbdsetup", "down", self.resource)

    def mount(self) -> None:
        with holding(self._filesystem_lock) as run:
            if not filesystem.is_mounted(self.root):
                filesystem.mount(run, _path(self._minor(run)), self.root)

    def unmount(self) -> None:
        with holding(self._filesystem_lock) as run:
            filesystem.unmount(run, self.root)

    def fill_device(self) -> None:
        with holding(self._filesystem_lock) as run:
            filesystem.fill_device(run, _path(self._minor(run)))

    def remove_files(self) -> None:
        """Delete the data and the metadata of a copy that has no device."""
        with holding(self._step_lock) as run:
            if self._kernel_state(run) is not None:
                raise OSError(errno.EBUSY, "the copy is still attached")
            filesystem.unmount(run, self.root)
            self.files.remove()
            shutil.rmtree(self._run_directory)

    def _step(self, command: str, *options: str) -> None:
        with holding(self._step_lock) as run:
            run("drbdsetup", command, self._minor(run), *options)

    def _minor(self, run: Run) -> int:
        """Return the number of this copy's device. After a restore of the cluster, the assigned one may be another's."""
        kernel = self._kernel_state(run)
        if kernel is None:
            raise OSError(errno.ENODEV, "the copy has no device")
        return kernel.minor

    def _kernel_state(self, run: Run) -> KernelState | None:
        if not host.has_loaded_module():
            return None
        with _as_os_error():
            return parse_events(run("drbdsetup", "events2", "--now", "--statistics", self.resource))

    def _steady_state(self, run: Run) -> tuple[KernelState | None, Generations]:
        """Return the device's state and its UUIDs, as of one moment. The kernel gives them out one at a time."""
        kernel = self._kernel_state(run)
        for _ in range(_LOOK_ATTEMPTS):
            if kernel is None or not kernel.is_attached:
                return kernel, Generations()
            before = kernel
            try:
                output = run("drbdsetup", "get-gi", kernel.minor)
            except OSError:
                if (kernel := self._kernel_state(run)) == before:
                    raise
                continue  # the disk has just failed
            if (kernel := self._kernel_state(run)) == before:
                with _as_os_error():
                    return kernel, parse_generations(output)
        raise OSError(errno.EAGAIN, "DRBD's state keeps changing")

    def _reset(self, run: Run, number: int, size_bytes: int) -> None:
        host.prepare_module(run)
        if self._kernel_state(run) is not None or _exists(number):
            raise OSError(errno.EBUSY, f"the device {_path(number)} is in use")
        # On a loop device, drbdmeta would have the kernel zero the bitmap, which turns it into unwritten blocks.
        run("drbdmeta", "--force", number, "v08", self.files.metadata, "flex-external", "create-md")
        self._attach(run, number, size_bytes)

    def _attach(self, run: Run, number: int, size_bytes: int) -> None:
        host.prepare_module(run)
        with _loop_device(run, self.files.data) as data, _loop_device(run, self.files.metadata) as metadata:
            run("drbdmeta", number, "v08", metadata, "flex-external", "apply-al")
            # By default, a primary that loses its disk while it is frozen would unfreeze itself.
            run("drbdsetup", "new-resource", self.resource, "--on-no-data-accessible=suspend-io")
            with ExitStack() as undo:
                undo.callback(run, "drbdsetup", "down", self.resource)
                run("drbdsetup", "new-minor", self.resource, number, 0)
                run("drbdsetup", "attach", number, data, metadata, "flexible", f"--size={size_bytes // 1024}K", *_DISK_OPTIONS)
                undo.pop_all()


@contextmanager
def _loop_device(run: Run, file: Path) -> Iterator[str]:
    """Yield a loop device for a file. Afterwards, the kernel removes it as soon as nothing uses it."""
    # Direct I/O needs sectors as large as those of the disk, and both nodes need the same.
    device = run("losetup", "--find", "--show", "--nooverlap", "--direct-io=on", "--sector-size=4096", file).strip()
    try:
        settings = Path("/sys/block", Path(device).name)
        if (settings / "loop/dio").read_text().strip() != "1":
            raise OSError(errno.EINVAL, f"the filesystem of {file} has no direct I/O")
        (settings / "queue/discard_max_bytes").write_text("0")  # or fstrim would punch holes into the file
        yield device
    finally:
        run("losetup", "--detach", device)


@contextmanager
def _as_os_error() -> Iterator[None]:
    try:
        yield
    except ValueError as error:
        raise OSError(errno.EPROTO, str(error)) from error


def _path(number: int) -> Path:
    return Path(f"/dev/drbd{number}")


def _exists(number: int) -> bool:
    return Path(f"/sys/block/drbd{number}").exists()
