"""An ext4 filesystem on a loop device, which a test can freeze, or cut off as a power failure does."""

from __future__ import annotations

import contextlib
import fcntl
import os
import struct
import subprocess
from collections.abc import Iterator
from pathlib import Path

from stackd.agent.executor.monitor.rootfs.mountinfo import mounts
from tests.support.hosts.dockerd import PATH, wait_until

_FREEZE, _THAW, _SHUT_DOWN = 0xC0045877, 0xC0045878, 0x8004587D
_FLUSH_JOURNAL, _FLUSH_NOTHING = 1, 2


class LoopDisk:
    """The filesystem in the file `image`, which is mounted at `path`."""

    def __init__(self, image: Path, path: Path, megabytes: int) -> None:
        self.path = path
        with image.open("wb") as file:
            file.truncate(megabytes << 20)
        _run("mkfs.ext4", "-q", "-m", "0", "-b", "4096", str(image))
        self.device = _run("losetup", "--find", "--show", str(image)).strip()

    def mount(self) -> None:
        wait_until(lambda: not self.is_busy, 30, "the previous mount is still in use")  # it would be reused as it is
        self.path.mkdir(parents=True, exist_ok=True)
        _run("mount", "-t", "ext4", self.device, str(self.path))

    def unmount(self) -> None:
        _run("umount", str(self.path))
        self.path.rmdir()

    @property
    def is_busy(self) -> bool:
        """Return True if any mount namespace or open file still holds the filesystem, so that DRBD couldn't give it up."""
        try:
            os.close(os.open(self.device, os.O_RDONLY | os.O_EXCL))
        except OSError:
            return True
        return False

    @contextlib.contextmanager
    def frozen(self) -> Iterator[None]:
        self._control(_FREEZE)
        try:
            yield
        finally:
            self._control(_THAW)

    def cut_power(self, *, keeps_journal: bool) -> None:
        """Lose what isn't synced, and unmount. With `keeps_journal`, all names and sizes survive, but not their data."""
        self._control(_SHUT_DOWN, _FLUSH_JOURNAL if keeps_journal else _FLUSH_NOTHING)
        self._detach()

    def close(self) -> None:
        self._detach()
        _run("losetup", "--detach", self.device)

    def _detach(self) -> None:
        number = os.stat(self.device).st_rdev
        while found := [mount.path for mount in mounts() if mount.device == number]:
            _run("umount", "--lazy", found[-1])
        with contextlib.suppress(FileNotFoundError):
            self.path.rmdir()  # the namespaces of other tests may have inherited the mount

    def _control(self, request: int, argument: int = 0) -> None:
        descriptor = os.open(self.path, os.O_RDONLY)
        try:
            assert os.fstat(descriptor).st_dev == os.stat(self.device).st_rdev, "this would hit the machine's own disk"
            fcntl.ioctl(descriptor, request, struct.pack("I", argument))
        finally:
            os.close(descriptor)


@contextlib.contextmanager
def loop_disk(image: Path, path: Path, megabytes: int = 32) -> Iterator[LoopDisk]:
    disk = LoopDisk(image, path, megabytes)
    try:
        disk.mount()
        yield disk
    finally:
        disk.close()
        image.unlink()


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=60, env={**os.environ, "PATH": PATH})
    assert not done.returncode, f"{' '.join(command)}: {done.stderr}"
    return done.stdout
