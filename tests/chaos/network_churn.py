"""Leak test: start and remove networked tasks while their daemon is killed at random times.

    network_churn.py process|docker STATE_DIR CYCLES [SEED]        `make churn EXECUTOR=docker CYCLES=500 SEED=7`

The test runs until CYCLES tasks have been started and removed. With `docker`, dockerd is killed too. The seed determines the
operations, but not their exact timing.

Run it in a new network namespace, so that any remaining network object must be a leak. Exits with 0 if there is none.
"""

from __future__ import annotations

import asyncio
import contextlib
import itertools
import multiprocessing
import os
import random
import re
import subprocess
import sys
import time
from pathlib import Path

from stackd.agent.executor.base import Controller, Executor
from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.docker.engine.container_config import START_GATE_PATH
from stackd.agent.executor.process import ProcessExecutor
from stackd.base.errors import TaskFault
from stackd.spec.stack import Port
from tests.support.builders.docker import IMAGE, a_context, with_id
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until
from tests.support.hosts.process_host import a_task, assert_no_leaks, joined
from tests.support.images.rootfs import busybox_archive

NETWORKS = ("back", "front", "third")
CONCURRENT_TASKS = 3
MAX_DAEMON_LIFETIME_SECONDS = 8.0
"""Maximum lifetime of a daemon while tasks finish. Most are killed earlier, often while they clean up after the last."""

ENGINE_EVERY = 3
"""dockerd is killed during the first daemon's lifetime, and then during every third."""

LIST_COMMANDS = (
    ("ip", "-oneline", "-details", "link"),
    ("ip", "-oneline", "address"),
    ("ip", "route", "show", "table", "all"),
    ("ip", "-6", "route", "show", "table", "all"),
    ("nft", "--stateless", "list", "ruleset"),
    ("ss", "--all", "--no-header", "--tcp", "--udp"),
)
"""Commands that list all network objects in a network namespace."""

_EMPTY_RAW_TABLE = re.compile(r"table ip raw \{\s+chain PREROUTING \{\s+type filter [^\n]+\s+\}\s+\}\n")
"""Matches the table that Docker 28 creates for its first container, and leaves empty."""

_LOOPBACK_PORT_RULE = r'iifname != "lo" ip daddr 127\.0\.0\.1 \w+ dport \d+ counter drop'
"""Matches the rule that Docker 28 adds to that table for a port that it publishes on 127.0.0.1."""


def network_objects(engine: PrivateDockerd | None) -> list[str]:
    """List the namespace's network objects, except dockerd's own interfaces and rules, which a killed dockerd can leak."""
    outputs = [subprocess.run(command, check=True, capture_output=True, text=True).stdout for command in LIST_COMMANDS]
    lines = "".join(outputs).splitlines(keepends=True)
    if engine is not None:
        belongs_to_dockerd = re.compile(rf"{engine.group}|\bveth[0-9a-f]{{7}}\b|{_LOOPBACK_PORT_RULE}").search
        lines = [line for line in lines if not belongs_to_dockerd(line)]
    return _EMPTY_RAW_TABLE.sub("", "".join(lines)).splitlines()


def waits_at_start_gate(pid: int) -> bool:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/cmdline").read_text().startswith(START_GATE_PATH)
    return False


async def remove(task: Controller, *, retry: bool) -> None:
    """Remove a task. With `retry`, keep trying while dockerd is down, as the agent's task runner does."""
    while True:
        try:
            return await task.remove()
        except TaskFault:
            if not retry:
                raise
        await asyncio.sleep(0.1)


async def cycle_tasks(executor: Executor, lane: int, rng: random.Random, counter: int) -> None:
    """Start and remove tasks forever. Append one byte to the file descriptor `counter` for each task that ran and was
    removed.
    """
    has_engine = executor.name == "docker"
    for number in itertools.count():
        chosen = rng.sample(range(len(NETWORKS)), rng.randint(1, len(NETWORKS)))
        addresses = {NETWORKS[at]: f"10.9.{at}.{lane * 80 + number % 80 + 2}" for at in chosen}
        ports = (Port(target=80, published=8000 + rng.randrange(3), protocol="udp"),)
        task = a_context(("sleep", "100"), task={"ports": ports}) if has_engine else a_task("sleep", "100", ports=ports)
        controller = executor.controller(joined(with_id(task, rng.randbytes(13).hex()[:25]), addresses))
        has_run = False
        with contextlib.suppress(*([TaskFault] if has_engine else [])):
            await controller.prepare()
            await controller.start()
            has_run = True
        await asyncio.sleep(rng.random() * 0.1)
        await remove(controller, retry=has_engine)
        os.write(counter, b"." * has_run)


async def _run_executor(executor: Executor, counter: int, seed: str) -> None:
    await executor.start()
    left = None
    while left is None:
        with contextlib.suppress(TaskFault):  # dockerd is down
            left = await executor.known_tasks()
        await asyncio.sleep(0.1 if left is None else 0)
    for task_id in left:
        await remove(executor.controller(joined(a_task("true", id=task_id), {})), retry=executor.name == "docker")
    if seed:
        lanes = (cycle_tasks(executor, lane, random.Random(f"{seed} {lane}"), counter) for lane in range(CONCURRENT_TASKS))
        await asyncio.gather(*lanes)
    await executor.close()


def run_daemon(engine: str, state_dir: Path, counter: Path, seed: str) -> None:
    """Run one daemon, on the dockerd at the URL `engine`, or with the process executor if that is empty.

    The daemon first removes its predecessor's tasks. With an empty `seed`, it then exits.
    """
    executor = DockerExecutor(engine, state_dir) if engine else ProcessExecutor(state_dir)
    asyncio.run(_run_executor(executor, os.open(counter, os.O_WRONLY | os.O_APPEND | os.O_CREAT), seed))


def churn(engine: PrivateDockerd | None, state_dir: Path, cycles: int, seed: int) -> str:
    """Start and kill daemons until `cycles` tasks have been started and removed. Return a summary."""
    processes = multiprocessing.get_context("forkserver")
    processes.set_forkserver_preload([DockerExecutor.__module__, ProcessExecutor.__module__])
    rng, counter = random.Random(seed), state_dir.with_suffix(".gone")
    counter.touch()
    daemon_args = (engine.url if engine is not None else "", state_dir, counter)
    daemons = engines = 0
    while counter.stat().st_size < cycles:
        daemon = processes.Process(target=run_daemon, args=(*daemon_args, f"{seed} {daemons}"), daemon=True)
        daemon.start()
        if engine is not None and daemons % ENGINE_EVERY == 0:
            time.sleep(rng.random() * MAX_DAEMON_LIFETIME_SECONDS / 2)
            engine.kill()
            engine.start()
            engines += 1
        extra_seconds = max(0, daemons - counter.stat().st_size - 5)  # on a busy machine, no task would ever finish
        time.sleep(rng.random() ** 2 * MAX_DAEMON_LIFETIME_SECONDS + extra_seconds)
        daemons += 1
        assert daemon.is_alive(), f"daemon {daemons} exited unexpectedly"
        assert daemons < 40 + 2 * counter.stat().st_size, "too few tasks have run for the number of daemon restarts"
        daemon.kill()
        daemon.join()
    if engine is not None:  # restart dockerd, which may still be creating a container for the last daemon
        engine.stop()
        engine.start()
    last = processes.Process(target=run_daemon, args=(*daemon_args, ""), daemon=True)
    last.start()
    last.join(60)
    assert last.exitcode == 0
    tasks = counter.stat().st_size
    counter.unlink()
    return f"started and removed {tasks} tasks, killed the daemon {daemons} times and dockerd {engines} times"


def main(executor: str, state_dir: Path, cycles: int, seed: int = 7) -> None:
    state_dir.mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        engine = None
        if executor == "docker":
            subprocess.run(("ip", "link", "set", "lo", "up"), check=True)
            engine = stack.enter_context(private_dockerd(firewall=True))
            engine.import_image(IMAGE, busybox_archive())
        before = network_objects(engine)
        with assert_no_leaks(state_dir):
            summary = churn(engine, state_dir, cycles, seed)
        deadline = time.monotonic() + 10
        while sorted(after := network_objects(engine)) != sorted(before) and time.monotonic() < deadline:
            time.sleep(0.05)  # the kernel removes interfaces asynchronously
        assert sorted(after) == sorted(before), set(after) ^ set(before)
        if engine is not None:
            assert not engine.docker("ps", "--all", "--quiet")
            wait_until(
                lambda: not any(map(waits_at_start_gate, engine.processes())),
                10,
                "a container is still waiting at the start gate",
            )
    print(f"{summary}; no leaks found")


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]), *map(int, sys.argv[3:]))
