"""The program that changes DNS for us: `PROGRAM present NAME TEXT`, and `PROGRAM cleanup NAME TEXT` once that isn't needed."""

from __future__ import annotations

import asyncio
import contextlib
import os
import signal
import stat
from pathlib import Path

from stackd.base.errors import StackdError

HOOK_SECONDS = 300.0
"""Some return only when all name servers have the record."""

_SAID = 200


class HookFailed(StackdError):
    """The program isn't there, or says that it has failed."""

    def __init__(self, message: str) -> None:
        super().__init__("entry.hook.failed", message)


def lacking(program: str) -> str:
    """Why a program can't be used on this host, as a clause; "" if it can. Nobody but root and we may be able to change it."""
    path = Path(program)
    if not path.is_absolute():
        return "it has no absolute path"
    try:
        found = path.stat()
    except OSError as error:
        return error.strerror.lower() if error.strerror else "it can't be read"
    if not stat.S_ISREG(found.st_mode) or not os.access(path, os.X_OK):
        return "it is no program"
    is_safe = found.st_uid in (0, os.geteuid()) and not found.st_mode & (stat.S_IWGRP | stat.S_IWOTH)
    return "" if is_safe else "others may change it"


async def run(program: str, *words: str) -> None:
    """Raises HookFailed with the last line that it has printed."""
    if why := lacking(program):
        raise HookFailed(f"{program} can't be run on the leader: {why}")
    try:
        process = await asyncio.create_subprocess_exec(
            program,
            *words,
            stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
            start_new_session=True,
        )
    except OSError as error:
        raise HookFailed(f"{program} can't be run on the leader: {error.strerror}") from error
    try:
        async with asyncio.timeout(HOOK_SECONDS):
            output, _ = await process.communicate()
    except TimeoutError:
        raise HookFailed(f"{program} takes longer than {HOOK_SECONDS:.0f} s") from None
    finally:
        if process.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)  # with what it has started
            await process.wait()
    if process.returncode:
        said = output.decode(errors="replace").strip().rpartition("\n")[2][:_SAID]
        raise HookFailed(f"{program} has failed: {said or f'exit code {process.returncode}'}")
