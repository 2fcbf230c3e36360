"""Waiting for the exit of a real process."""

import asyncio
import subprocess

import pytest

from stackd.util.process_exit import wait_for_exit


def test_wait_lasts_while_the_process_runs_and_not_longer():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        with pytest.raises(TimeoutError):
            asyncio.run(asyncio.wait_for(wait_for_exit(process.pid), 0.05))
        process.kill()
        asyncio.run(asyncio.wait_for(wait_for_exit(process.pid), 30))
    asyncio.run(asyncio.wait_for(wait_for_exit(process.pid), 30))
