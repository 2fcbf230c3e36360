"""Test harness for the process executor: an executor on a temporary state directory, and builders for its tasks."""

from __future__ import annotations

import asyncio
import hashlib
import itertools
import json
import os
import subprocess
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import msgspec

from stackd.agent.executor.base import ExitStatus, LogLine, TaskContext
from stackd.agent.executor.process import ProcessExecutor
from stackd.agent.executor.process.controller import ProcessController
from stackd.api.agent.messages import Assignment
from stackd.base.ids import BlobDigest, NetworkId, NodeId, ServiceId, SpecDigest, TaskId
from stackd.base.time import SECOND, Duration, Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Attachment
from stackd.net.overlay import apply
from stackd.spec.stack import ContainerSpec, NetworkAttachment, NetworkSpec, Port, Resources, TaskSpec
from tests.support.hosts.shared_state import command_lines

SECONDS = 30.0
"""Timeout for all waits, several hundred times what they take on an idle machine."""

GRACE_PERIOD = Duration(20 * SECOND)
"""Default stop grace period and drain time of test tasks. It is long so that it doesn't affect unrelated tests."""

_numbers = itertools.count(time.time_ns())


def a_task(
    *command: str,
    ports: tuple[Port, ...] = (),
    limits: Resources | None = None,
    files: dict[str, bytes] | None = None,
    id: str = "",
    **container: Any,
) -> TaskContext:
    """Return a task that runs `command`. `files` maps digests to contents, and `container` sets ContainerSpec fields."""
    number = next(_numbers)
    digits = "0123456789abcdefghijklmnopqrstuvwxyz"
    name = ""
    while number:
        number, digit = divmod(number, 36)
        name += digits[digit]
    id = TaskId(id or name.ljust(25, "0"))
    container.setdefault("stop_grace_ns", GRACE_PERIOD)
    assignment = Assignment(
        id=id,
        service_id=ServiceId("service"),
        stack="shop",
        service="shop_web",
        slot=1,
        node_id=NodeId("node"),
        spec_digest=SpecDigest("digest"),
        desired=TaskState.RUNNING,
        status=TaskStatus(id=id, state=TaskState.ASSIGNED, at=Instant(1)),
    )
    spec = TaskSpec(
        container=ContainerSpec(image="example:1", command=command or None, **container),
        ports=ports,
        limits=limits or Resources(),
        drain_time_ns=GRACE_PERIOD,
    )
    return TaskContext(assignment, spec, {BlobDigest(digest): data for digest, data in (files or {}).items()})


def sh(script: str, **more: Any) -> TaskContext:
    """Return a task that runs a shell script."""
    return a_task("/bin/sh", "-c", script, **more)


def joined(context: TaskContext, addresses: dict[str, str]) -> TaskContext:
    """Return the task attached to overlay networks with the given addresses. Each network's ID equals its name."""
    attachments = tuple(Attachment(network=NetworkId(name), v4=f"{address}/24") for name, address in addresses.items())
    networks = tuple(NetworkAttachment(network=name) for name in addresses)
    return TaskContext(
        msgspec.structs.replace(context.assignment, attachments=attachments),
        msgspec.structs.replace(context.spec, networks=networks),
        context.files,
        {name: NetworkSpec(name=name) for name in addresses},
    )


class ProcessHarness:
    """A process executor under test and the controllers created on it. `restart_daemon` replaces the executor."""

    def __init__(self, state_dir: Path) -> None:
        self.state_dir = state_dir
        self.executor = ProcessExecutor(state_dir)
        self.executors = [self.executor]
        self.controllers: list[ProcessController] = []

    async def restart_daemon(self) -> ProcessExecutor:
        """Simulate a daemon restart: close the executor and start a new one on the same state directory."""
        await self.executor.close()
        self.executor = ProcessExecutor(self.state_dir)
        self.executors.append(self.executor)
        await self.executor.start()
        return self.executor

    async def clear(self) -> None:
        """Remove all tasks through the current executor, which owns the networks, and close all executors even if a removal
        fails.
        """
        faults = []
        for made in self.controllers:
            try:
                await self.executor.controller(made._context).remove()
            except Exception as fault:
                faults.append(fault)
        for executor in self.executors:
            await executor.close()  # otherwise it keeps repairing its network during other tests
        if faults:
            raise ExceptionGroup("failed to remove some tasks", faults)

    def controller(self, context: TaskContext) -> ProcessController:
        made = self.executor.controller(context)
        assert isinstance(made, ProcessController)
        self.controllers.append(made)
        return made

    async def running(self, context: TaskContext) -> ProcessController:
        made = self.controller(context)
        await made.prepare()
        await made.start()
        return made

    async def ended(self, context: TaskContext) -> tuple[ExitStatus, str]:
        """Run a task to completion and return its exit status and output."""
        made = await self.running(context)
        ended = await made.wait()
        return ended, await output_of(made)


def drive(state_dir: Path, script: Callable[[ProcessHarness], Awaitable[None]]) -> None:
    """Run `script` against a new executor, and remove all tasks afterwards even if it fails."""

    async def main() -> None:
        bench = ProcessHarness(state_dir)
        await bench.executor.start()
        try:
            async with asyncio.timeout(3 * SECONDS):
                await script(bench)
        finally:
            await bench.clear()

    asyncio.run(main())


async def lines_of(controller: ProcessController, *, follow: bool = False, tail: int = -1, since: int = 0) -> list[LogLine]:
    return [line async for block in controller.logs(follow=follow, tail=tail, since=Instant(since)) for line in block]


async def output_of(controller: ProcessController) -> str:
    return "\n".join(line.line.decode() for line in await lines_of(controller))


async def until(true: Callable[[], object], what: str, seconds: float = SECONDS) -> None:
    """Wait until a predicate is true, and fail after `seconds`."""
    deadline = time.monotonic() + seconds
    while not true():
        assert time.monotonic() < deadline, f"timed out after {seconds} s waiting until {what}"
        await asyncio.sleep(0.02)


async def until_logged(controller: ProcessController, text: str, seconds: float = SECONDS) -> str:
    deadline = time.monotonic() + seconds
    while text not in (output := await output_of(controller)):
        assert time.monotonic() < deadline, f"{text!r} was not logged within {seconds} s; output: {output!r}"
        await asyncio.sleep(0.02)
    return output


def host_resources(state_dir: Path) -> dict[str, list[str]]:
    """Return the host resources (links, rules, mounts, processes, cgroups, namespaces) that belong to a state directory."""
    links = json.loads(_command_output("ip", "-j", "-d", "link"))
    ours = [link["ifname"] for link in links if str(state_dir) in link.get("ifalias", "")]
    rules = [line for line in _command_output("nft", "list", "tables").splitlines() if line.split()[-1] in ours]
    mounts = [line for line in Path("/proc/self/mountinfo").read_text().splitlines() if str(state_dir) in line]
    commands = (command.decode(errors="replace") for command in command_lines().values())
    zygote = f"{state_dir}/tasks/---"  # the zygote runs for as long as the executor
    helpers = (zygote, "multiprocessing.forkserver")  # the latter repeats the test's own arguments
    processes = [command for command in commands if str(state_dir) in command and not any(one in command for one in helpers)]
    digest = hashlib.sha256(os.fsencode(state_dir.resolve())).hexdigest()[:12]
    networks = [str(path) for path in apply.NAMESPACES.glob(f"{digest}/*")]
    groups = [str(path) for form in ("", "*/") for path in Path("/sys/fs/cgroup").glob(f"{form}stackd-{digest}")]
    return {"links": ours, "rules": rules, "mounts": mounts, "processes": processes, "groups": groups, "networks": networks}


@contextmanager
def assert_no_leaks(state_dir: Path) -> Iterator[None]:
    """Assert that the enclosed block leaks no host resources or task directories."""
    before = host_resources(state_dir)
    yield
    deadline = time.monotonic() + SECONDS
    while (after := host_resources(state_dir)) != before and time.monotonic() < deadline:
        time.sleep(0.05)  # the kernel tears down namespaces asynchronously
    assert after == before, after
    assert not list((state_dir / "tasks").iterdir())


def _command_output(*command: str) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout or "[]"
