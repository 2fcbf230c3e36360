"""The work inside a mirror's filesystem, which is mounted at `root`. It blocks, and raises OSError.

    ROOT/volumes/NAME/    a volume's whole directory, with `_data` and its marks
    ROOT/arrived/NAME/    a complete copy of a plain volume, which the cluster hasn't accepted yet
    ROOT/work/            unfinished copies, and what is being deleted
    ROOT/start-check      the file that proves that writes still return

Each step may be killed at any moment, and repeated. Data is copied into `work`, synced, and only then renamed.
"""

from __future__ import annotations

import errno
import os
import signal
from pathlib import Path

from stackd.agent.executor.monitor import kernel
from stackd.agent.executor.volume_files import DATA, VolumeFiles, read_volume_files
from stackd.util.files import sync_directory, write_atomic
from stackd.util.syscalls import sync_filesystem

VOLUMES = "volumes"
ARRIVED = "arrived"
LEAVING = ".leaving"
"""The directory inside a plain volume that receives a copy from a mirror."""

_WORK = "work"
_START_CHECK = "start-check"
_TOKEN = "stackd-arrival"
"""The file that tells which attempt has made a copy in `arrived`."""


def die_with_parent() -> None:
    kernel.set_parent_death_signal(signal.SIGKILL)


def survey(root: str) -> tuple[list[str], dict[str, str], bool]:
    """Return the mirror's volumes, the token of each arrived copy, and whether there is anything to `clean`."""
    arrived = {name: Path(root, ARRIVED, name, _TOKEN).read_text() for name in _names(root, ARRIVED)}
    return _names(root, VOLUMES), arrived, bool(_names(root, _WORK))


def _names(root: str, folder: str) -> list[str]:
    path = Path(root, folder)
    return sorted(os.listdir(path)) if path.exists() else []


def write_through(root: str) -> None:
    """Make one synced write, which hangs on a primary that was deposed without its knowledge. It needs no free space."""
    descriptor = os.open(Path(root, _START_CHECK), os.O_WRONLY | os.O_CREAT, 0o600)
    try:
        os.write(descriptor, os.urandom(16))
        os.fdatasync(descriptor)
    finally:
        os.close(descriptor)


def read_volumes(root: str, names: list[str]) -> list[VolumeFiles | None]:
    """Read the marks of some volumes, once a write has shown that this copy is still the current one."""
    write_through(root)
    return [read_volume_files(Path(root, VOLUMES, name, DATA)) for name in names]


def write_file(path: str, data: bytes) -> None:
    write_atomic(Path(path), data, mode=0o644, durable=True)


def bind(root: str, name: str, place: str) -> None:
    """Mount a volume's directory at `place`. An arrived copy becomes the volume.

    The directory is read-only, and only `_data` is writable. So `docker volume prune` fails before it has deleted any file.
    """
    volume = Path(root, VOLUMES, name)
    if not volume.exists():
        Path(root, ARRIVED, name).rename(volume)
        sync_filesystem(root)
    kernel.mount(None, root, None, kernel.MS_PRIVATE)  # or the inner mount would appear in the mirror too
    kernel.mount(str(volume), place, None, kernel.MS_BIND)
    kernel.make_read_only(place)
    kernel.mount(str(volume / DATA), str(Path(place, DATA)), None, kernel.MS_BIND)


def create_volume(root: str, name: str, owner: tuple[int, int]) -> None:
    staged = _new_work(root)
    (staged / DATA).mkdir(parents=True)
    for directory in (staged, staged / DATA):
        directory.chmod(0o755)
    os.chown(staged / DATA, *owner)
    _commit(root, staged, Path(root, VOLUMES, name))


def copy_in(root: str, name: str, place: str, token: str) -> None:
    """Copy the plain volume at `place` into `arrived`, in place of an earlier attempt's copy."""
    discard(root, ARRIVED, name)
    staged = _new_work(root)
    _copy_tree(Path(place), staged)
    (staged / _TOKEN).write_text(token)
    _commit(root, staged, Path(root, ARRIVED, name))


def copy_out(root: str, name: str, place: str) -> None:
    """Make a synced copy of a volume's directory in `LEAVING` of the plain volume at `place`."""
    staged = Path(place, LEAVING)
    remove_tree(staged)
    try:
        _copy_tree(Path(root, VOLUMES, name), staged)
    except OSError:
        remove_tree(staged)  # it may have filled the node's disk
        raise
    (staged / _TOKEN).unlink(missing_ok=True)
    sync_filesystem(place)


def keep_outside(root: str, name: str, place: str) -> None:
    """Replace the files of the plain volume at `place` with a copy of a mirrored volume's files."""
    copy_out(root, name, place)
    kernel.rename_exchange(str(Path(place, LEAVING, DATA)), str(Path(place, DATA)))
    sync_directory(Path(place))
    remove_tree(Path(place, LEAVING))


def stage_files(root: str, folder: str) -> str:
    """Copy a directory into `work`, and return the path of the synced copy."""
    staged = _new_work(root)
    _copy_tree(Path(folder), staged)
    sync_filesystem(root)
    return str(staged)


def swap_files(root: str, name: str, staged: str) -> None:
    """Exchange the files of an unbound volume with the result of `stage_files`. Its marks stay."""
    kernel.rename_exchange(staged, str(Path(root, VOLUMES, name, DATA)))
    sync_filesystem(root)


def discard(root: str, folder: str, name: str) -> None:
    """Delete an entry of `volumes` or `arrived`, if it exists, and all of `work`."""
    path = Path(root, folder, name)
    if path.exists():
        path.rename(_new_work(root))
        sync_filesystem(root)
    clean(root)


def clean(root: str) -> None:
    for name in _names(root, _WORK):
        remove_tree(Path(root, _WORK, name))


def measure(sources: list[str], target: str) -> tuple[int, int]:
    """Return the bytes that some directories take, and the bytes that are free at `target`."""
    # `du` fails if a running task deletes a file meanwhile, but still prints the sum.
    _, output = _run("du", "--summarize", "--total", "--one-file-system", "--block-size=1", "--", *sources)
    size, _, label = output.rpartition("\n")[2].partition("\t")
    if label != "total":
        raise OSError(f"cannot measure {sources[0]}: {output}")
    disk = os.statvfs(target)
    return int(size), disk.f_bavail * disk.f_frsize


def remove_tree(path: Path) -> None:
    if path.exists():
        import shutil  # like `subprocess`, it would slow down the start of the frequent steps

        shutil.rmtree(path)


def _new_work(root: str) -> Path:
    """Return an unused path in `work`. The first call also creates what must exist before the filesystem fills up."""
    if not Path(root, _WORK).exists():
        write_through(root)
        for folder in (VOLUMES, ARRIVED, _WORK):
            Path(root, folder).mkdir(mode=0o700, exist_ok=True)
    return Path(root, _WORK, os.urandom(8).hex())


def _commit(root: str, staged: Path, target: Path) -> None:
    sync_filesystem(root)
    staged.rename(target)
    sync_filesystem(root)


def _copy_tree(source: Path, target: Path) -> None:
    """Copy a directory with its owners, modes, times, links, attributes and holes. `--archive` alone may drop attributes."""
    code, output = _run("cp", "--archive", "--preserve=xattr", "--no-target-directory", "--", str(source), str(target))
    if code and os.strerror(errno.ENOSPC) in output:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    if code:
        raise OSError(output.partition("\n")[0] or f"cp exited with code {code}")


def _run(*command: str) -> tuple[int, str]:
    import subprocess

    environment = {"PATH": os.environ.get("PATH", os.defpath), "LC_ALL": "C"}
    done = subprocess.run(
        command, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, env=environment, preexec_fn=die_with_parent, check=False
    )
    return done.returncode, done.stdout.decode(errors="replace").strip()
