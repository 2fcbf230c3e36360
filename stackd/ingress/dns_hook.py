"""Runs the DNS hook: a program that the user supplies to answer ACME dns-01 challenges. It is called as `PROGRAM present NAME
TEXT` to add a TXT record and `PROGRAM cleanup NAME TEXT` to remove it.
"""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import stat
from collections.abc import Sequence
from pathlib import Path

from stackd.base.errors import StackdError
from stackd.util.subprocesses import reap

HOOK_TIMEOUT_SECONDS = 300.0
"""Timeout for the user's program that adds or removes ACME TXT records. Some such programs wait until the record has reached
all name servers.
"""

_MAX_OUTPUT_CHARS = 600


class HookFailed(StackdError):
    """The user's program that adds or removes ACME TXT records couldn't be run, timed out or exited with an error."""

    def __init__(self, message: str) -> None:
        super().__init__("entry.hook.failed", message)


def hook_problem(program: str) -> str:
    """Return the reason why the user's program for creating ACME TXT records can't be run on this host, or "" if it can.

    Only root and the daemon's user may have write access to the program.
    """
    path = Path(program)
    if not path.is_absolute():
        return "the path is not absolute"
    try:
        status = path.stat()
    except OSError as error:
        return error.strerror.lower() if error.strerror else "the file cannot be read"
    if not stat.S_ISREG(status.st_mode) or not os.access(path, os.X_OK):
        return "not an executable file"
    is_safe = status.st_uid in (0, os.geteuid()) and not status.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    return "" if is_safe else "the file is writable by other users"


async def run(program: str, *args: str) -> None:
    """Run the user's program that adds or removes the TXT record of an ACME dns-01 challenge. Raises HookFailed, with the
    program's last line of output if it exits with an error.
    """
    if problem := hook_problem(program):
        raise HookFailed(f"cannot run DNS hook {program} on the leader: {problem}")
    await run_command(f"DNS hook {program}", (program, *args))


async def run_command(title: str, command: Sequence[str], stdin: bytes = b"", timeout_seconds: float | None = None) -> str:
    """Run a command that edits DNS records, and return its last line. Raises HookFailed, whose message calls it `title`."""
    timeout_seconds = timeout_seconds or HOOK_TIMEOUT_SECONDS
    try:
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.PIPE,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )
    except OSError as error:
        raise HookFailed(f"cannot run {title} on the leader: {error.strerror}") from error
    try:
        async with asyncio.timeout(timeout_seconds):
            output, _ = await process.communicate(stdin)
    except TimeoutError:
        raise HookFailed(f"{title} timed out after {timeout_seconds:.0f} s") from None
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # also kills the hook's child processes
        await reap(process)
    last_line = output.decode(errors="replace").strip().rpartition("\n")[2]
    if process.returncode:
        raise HookFailed(f"{title} failed: {last_line[:_MAX_OUTPUT_CHARS] or f'exit code {process.returncode}'}")
    return last_line
