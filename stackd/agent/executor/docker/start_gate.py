"""The start gate, which delays a container's program until its overlay networks are ready.

Docker creates a container's network namespace only when it starts the container, so interfaces can't be added earlier. The
container's entrypoint is therefore a small program (`gate_binaries/enter.c`) that waits on a FIFO and then executes the real
entrypoint.
"""

from __future__ import annotations

import errno
import os
import platform
import select
import time
from collections.abc import Callable, Sequence
from functools import cache
from pathlib import Path

from stackd.agent.executor.docker.engine.container_config import START_GATE_DIR, START_GATE_PATH, Body, FileMount
from stackd.util.pinned_code import installed_files, read_installed

ARRIVAL_SECONDS = 30.0
"""Timeout for a started container to reach the point where stackd's entrypoint wrapper waits for permission to run the program.
It allows for a loaded machine.
"""

_EXEC_SECONDS = 10.0
"""Timeout for stackd's entrypoint wrapper to execute the container's real program once it has been told to."""

_PROGRAMS = Path(__file__).with_name("gate_binaries")
_OPEN, _REFUSED = "open", "refused"
_POLL_SECONDS = (0.0005, 0.01)
"""Initial and maximum interval between checks whether stackd's entrypoint wrapper in a container is ready to be told to run the
program.
"""


@cache
def gate_binary() -> Path | None:
    """Return the path of the entrypoint wrapper that delays a container's program until its networks are ready, built for this
    host's architecture, or None if there is none.
    """
    path = _PROGRAMS / f"enter-{platform.machine()}"
    return path if path in installed_files(_PROGRAMS) else None


def create_gate(directory: Path) -> FileMount:
    """Copy the entrypoint wrapper that delays a container's program into `directory`, create the FIFOs that control it, and
    return the mount for that directory. Raises OSError.
    """
    source = gate_binary()
    if source is None:
        raise OSError(errno.ENOEXEC, os.strerror(errno.ENOEXEC), platform.machine())
    directory.mkdir(mode=0o755, exist_ok=True)
    directory.chmod(0o755)  # the container may run as any user
    enter = directory / Path(START_GATE_PATH).name
    enter.write_bytes(read_installed(source))
    enter.chmod(0o755)
    for name, mode in ((_OPEN, 0o644), (_REFUSED, 0o622)):
        if not (directory / name).exists():
            os.mkfifo(directory / name)
            (directory / name).chmod(mode)
    return FileMount(str(directory), START_GATE_DIR)


def with_start_gate(body: Body, image: Body) -> Body:
    """Return a copy of the container create request `body` whose entrypoint is stackd's wrapper, which delays the real program
    until its networks are ready.

    The entrypoint and command default to the image's. As in Docker, the image's command is used only with the image's
    entrypoint.
    """
    given = body.get("Entrypoint")
    entrypoint = [word for word in given if word] if given is not None else list(image.get("Entrypoint") or ())
    command = body.get("Cmd") or (list(image.get("Cmd") or ()) if given is None else [])
    if not (entrypoint or command):
        return body  # Docker will reject this with its own error
    return {**body, "Entrypoint": [START_GATE_PATH, *entrypoint], "Cmd": command}


def open_gate(directory: Path, is_alive: Callable[[], bool], on_open: Callable[[], None] = lambda: None) -> int:
    """Tell the entrypoint wrapper that is delaying a container's program to execute it, and block until it has. Idempotent.

    Return 0 on success or if the container has exited, else the errno of the failed exec. `on_open` is called just before the
    wrapper is told.
    """
    refused = os.open(directory / _REFUSED, os.O_RDONLY | os.O_NONBLOCK)
    try:
        gate = _wait_for_reader(directory, is_alive)
        if gate is None:
            return 0
        try:
            on_open()
            os.write(gate, b"\1")
            _wait_for_exec(gate)
        finally:
            os.close(gate)
        reason = os.read(refused, 1)
        return reason[0] if reason else 0
    except BrokenPipeError:
        return 0  # the container has just been killed
    finally:
        os.close(refused)


def is_closed(directory: Path) -> bool:
    """Return True if the entrypoint wrapper in `directory` is set to make a starting container wait for its networks."""
    return (directory / _OPEN).is_fifo()


def set_closed(directory: Path, closed: bool) -> None:
    """Set whether the entrypoint wrapper makes future starts of its container wait.

    If not, its FIFO is replaced by a regular file that already contains the signal to continue.
    """
    if closed != is_closed(directory):
        draft = directory / f"{_OPEN}.new"
        draft.unlink(missing_ok=True)
        os.mkfifo(draft) if closed else draft.write_bytes(b"\1")
        draft.chmod(0o644)
        draft.replace(directory / _OPEN)


def abort_gate(directory: Path) -> None:
    """Make a container exit if stackd's entrypoint wrapper is still waiting for permission to run its program. `directory`
    holds the wrapper's FIFOs.
    """
    try:
        os.close(os.open(directory / _OPEN, os.O_WRONLY | os.O_NONBLOCK))
    except OSError:
        pass  # no container is waiting


def _wait_for_reader(directory: Path, is_alive: Callable[[], bool]) -> int | None:
    """Wait until stackd's entrypoint wrapper in a container opens the FIFO on which it awaits permission to run the program.
    Return the write end, or None on exit or timeout.
    """
    deadline = time.monotonic() + ARRIVAL_SECONDS
    pause, longest = _POLL_SECONDS
    while True:
        try:
            return os.open(directory / _OPEN, os.O_WRONLY | os.O_NONBLOCK)
        except OSError as error:
            if error.errno != errno.ENXIO:
                raise
        if not is_alive() or time.monotonic() > deadline:
            return None
        time.sleep(pause)
        pause = min(1.2 * pause, longest)


def _wait_for_exec(gate: int) -> None:
    """Wait until a container's entrypoint wrapper has executed the real program. The exec closes the read end of the FIFO whose
    write end is `gate`.
    """
    waiting = select.poll()
    waiting.register(gate, 0)
    waiting.poll(_EXEC_SECONDS * 1000)


def exec_error_message(reason: int, command: Sequence[str]) -> str:
    """Return Docker's error message for a program that failed to execute with the errno `reason`."""
    name = command[0] if command else ""
    if reason == errno.ENOENT:
        message = f"stat {name}: no such file or directory" if "/" in name else "executable file not found in $PATH"
    else:
        message = os.strerror(reason).lower()
    return f'exec: "{name}": {message}'
