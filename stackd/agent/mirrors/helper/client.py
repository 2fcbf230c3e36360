"""Starts the helper."""

from __future__ import annotations

import asyncio
import marshal
import os
import signal
import sys
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any, cast

_SCRIPT = str(Path(__file__).with_name("__main__.py"))


async def in_helper[**P, T](step: Callable[P, T], *arguments: P.args, **keywords: P.kwargs) -> T:
    """Run a function of `steps` in a new process. Raises OSError.

    A cancellation kills the process without waiting for it, so its current system call may still take effect.
    """
    request = marshal.dumps(cast("Any", (step.__name__, arguments, keywords)))
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-I", "-S", "-X", "utf8", _SCRIPT),
        stdin=asyncio.subprocess.PIPE,
        stdout=asyncio.subprocess.PIPE,
        stderr=asyncio.subprocess.PIPE,
        cwd="/",
        start_new_session=True,
    )
    try:
        output, errors = await process.communicate(request)
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    if process.returncode:
        last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]
        raise OSError(f"the helper for mirrors exited with code {process.returncode}: {last_line}")
    result, error = marshal.loads(output)
    if error:
        raise OSError(error)
    return cast("T", result)
