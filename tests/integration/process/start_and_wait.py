"""Minimal daemon for tests to kill: starts a task, prints "up" and waits. Takes a state directory and a hex-encoded assignment
and spec.
"""

from __future__ import annotations

import asyncio
import sys
from pathlib import Path

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.process import ProcessExecutor
from stackd.api.agent.messages import Assignment
from stackd.base.records import decoder
from stackd.spec.stack import TaskSpec


async def main(state_dir: Path, assignment: bytes, spec: bytes) -> None:
    executor = ProcessExecutor(state_dir)
    await executor.start()
    task = executor.controller(TaskContext(decoder(Assignment).decode(assignment), decoder(TaskSpec).decode(spec), {}))
    await task.prepare()
    await task.start()
    print("up", flush=True)
    await task.wait()


asyncio.run(main(Path(sys.argv[1]), bytes.fromhex(sys.argv[2]), bytes.fromhex(sys.argv[3])))
