"""Tests of waiting for a killed subprocess whose pipes stay open."""

import asyncio
import contextlib
import os
import signal

import pytest

from stackd.util.subprocesses import reap


@pytest.mark.parametrize("script", ["exec yes", "sleep 600 & echo; wait"], ids=["unread output", "surviving child"])
def test_reap_returns_once_the_process_is_dead(script):
    async def main():
        process = await asyncio.create_subprocess_shell(script, stdout=asyncio.subprocess.PIPE, start_new_session=True, limit=2)
        try:
            await process.stdout.read(1)
            process.kill()
            await asyncio.wait_for(reap(process), 20)
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
        return process.returncode

    assert asyncio.run(main()) == -signal.SIGKILL
