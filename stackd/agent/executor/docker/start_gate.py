"""The way into a container on networks of ours: its program begins once they are there.

The engine makes a container's network namespace when it starts it, so nothing can be put in there before. The container
therefore starts with a small program of ours (`entrance/enter.c`), which waits at a FIFO, and then becomes the container's own.
"""

from __future__ import annotations

import errno
import os
import platform
import select
import time
from collections.abc import Callable, Sequence
from pathlib import Path

from stackd.agent.executor.docker.engine.container_config import ENTER, ENTRANCE, Body, FileMount

ARRIVAL_SECONDS = 30.0
"""How long a started container may take to come to the entrance, on a machine that has much to do."""

_BECOME_SECONDS = 10.0
"""How long it may take to load its program."""

_PROGRAMS = Path(__file__).with_name("gate_binaries")
_OPEN, _REFUSED = "open", "refused"
_PAUSES_SECONDS = (0.0005, 0.01)
"""Between two looks whether a container has come: the first, and the longest after some time."""


def program() -> Path | None:
    """What the kernel of this host can run; None if we have nothing for it."""
    path = _PROGRAMS / f"enter-{platform.machine()}"
    return path if path.exists() else None


def lay_out(directory: Path) -> FileMount:
    """Make the entrance of one container, and say how it is mounted. Raises OSError."""
    source = program()
    if source is None:
        raise OSError(errno.ENOEXEC, os.strerror(errno.ENOEXEC), platform.machine())
    directory.mkdir(mode=0o755, exist_ok=True)
    directory.chmod(0o755)  # the container's user may be anybody
    enter = directory / Path(ENTER).name
    enter.write_bytes(source.read_bytes())
    enter.chmod(0o755)
    for name, mode in ((_OPEN, 0o644), (_REFUSED, 0o622)):
        if not (directory / name).exists():
            os.mkfifo(directory / name)
            (directory / name).chmod(mode)
    return FileMount(str(directory), ENTRANCE)


def entered(body: Body, image: Body) -> Body:
    """The same container, but it starts at the entrance. What the service doesn't say is the `image`'s: the engine takes the
    image's command only together with its entrypoint."""
    given = body.get("Entrypoint")
    entrypoint = [word for word in given if word] if given is not None else list(image.get("Entrypoint") or ())
    command = body.get("Cmd") or (list(image.get("Cmd") or ()) if given is None else [])
    if not (entrypoint or command):
        return body  # the engine refuses it, in its own words
    return {**body, "Entrypoint": [ENTER, *entrypoint], "Cmd": command}


def let_in(directory: Path, is_alive: Callable[[], bool], begins: Callable[[], None] = lambda: None) -> int:
    """Let the container go on: 0 once it has become its program or has ended, else why it can't (errno). Fine if it has long
    been in. Just before its program may begin `begins` is called. Blocks for a moment."""
    refused = os.open(directory / _REFUSED, os.O_RDONLY | os.O_NONBLOCK)
    try:
        gate = _gate(directory, is_alive)
        if gate is None:
            return 0
        try:
            begins()
            os.write(gate, b"\1")
            _until_left(gate)
        finally:
            os.close(gate)
        reason = os.read(refused, 1)
        return reason[0] if reason else 0
    except BrokenPipeError:
        return 0  # it has just been killed
    finally:
        os.close(refused)


def turn_away(directory: Path) -> None:
    """End a container that still waits; fine if none does."""
    try:
        os.close(os.open(directory / _OPEN, os.O_WRONLY | os.O_NONBLOCK))
    except OSError:
        pass  # nobody is there


def _gate(directory: Path, is_alive: Callable[[], bool]) -> int | None:
    """The FIFO, once the container waits there."""
    deadline = time.monotonic() + ARRIVAL_SECONDS
    pause, longest = _PAUSES_SECONDS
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


def _until_left(gate: int) -> None:
    """Until nobody has the other end open any more: it closes by itself when another program begins."""
    waiting = select.poll()
    waiting.register(gate, 0)
    waiting.poll(_BECOME_SECONDS * 1000)


def in_words(reason: int, command: Sequence[str]) -> str:
    """Why a program can't be run, as the engine says it."""
    name = command[0] if command else ""
    if reason == errno.ENOENT:
        words = f"stat {name}: no such file or directory" if "/" in name else "executable file not found in $PATH"
    else:
        words = os.strerror(reason).lower()
    return f'exec: "{name}": {words}'
