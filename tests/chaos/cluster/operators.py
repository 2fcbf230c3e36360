"""Simulated operators for chaos runs. They drain, activate, promote and demote nodes, and run read-only commands on any node.

An operator retries each change until its outcome is known.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from tests.chaos.cluster.commands import CommandResult
from tests.chaos.cluster.recorder import ExpectedValue, Recorder, check_expected
from tests.chaos.cluster.testbed import MANAGERS, ChaosTestbed

PAUSE_SECONDS = (2.0, 8.0)
DRAINED_SECONDS = (1.0, 12.0)

READ_COMMANDS: Sequence[Sequence[str]] = (
    ("status",),
    ("node", "ls"),
    ("service", "ls", "-o", "wide"),
    ("service", "ps", "steady_job"),
    ("service", "logs", "steady_job", "--tail", "3"),
    ("stack", "ls", "-o", "json"),
    ("events", "--limit", "20"),
    ("cluster", "info"),
)


class Operator:
    """A simulated operator who changes the nodes listed in the recorder's `roles` and `availability`."""

    def __init__(self, testbed: ChaosTestbed, recorder: Recorder, seed: int, what: str) -> None:
        self._testbed = testbed
        self._recorder = recorder
        self._rng = random.Random(f"{seed}-{what}")

    async def drain_in_turn(self) -> None:
        """Repeatedly drain a random node, and reactivate it after a pause."""
        while True:
            await asyncio.sleep(self._rng.uniform(*PAUSE_SECONDS))
            node = self._rng.choice(sorted(self._recorder.availability))
            await self._retry(partial(self._drain, node))
            await asyncio.sleep(self._rng.uniform(*DRAINED_SECONDS))
            await self._retry(partial(self.activate, node))

    async def change_roles(self) -> None:
        """Promote and demote random nodes forever, keeping at least the initial number of managers."""
        while True:
            await asyncio.sleep(self._rng.uniform(*PAUSE_SECONDS))
            sure = self._recorder.certain_managers()
            workers = sorted(self._recorder.roles.keys() - sure)
            if len(sure) > MANAGERS and (not workers or self._rng.random() < 0.5):
                await self._retry(partial(self._change_role, self._rng.choice(sorted(sure)), "worker"))
            elif workers:
                await self._retry(partial(self._change_role, self._rng.choice(workers), "manager"))

    async def run_read_commands(self) -> None:
        """Run random read-only commands on random nodes. Each must succeed or report an error without crashing."""
        while True:
            await asyncio.sleep(self._rng.uniform(*PAUSE_SECONDS))
            node = self._testbed.random_node({node.name for node in self._testbed.nodes}, self._rng)
            result = await self._testbed.command(node, *self._rng.choice(READ_COMMANDS))
            self._recorder.count(f"looks-{result.outcome}")

    async def activate(self, node: str) -> bool:
        """Set the node's availability to active. Return True if the command succeeded."""
        expected = self._recorder.availability[node]
        result = await self._request(expected, "active", "node", "update", "--availability", "active", "--detach", node)
        if result.is_acknowledged:
            self._recorder.end_drain(node)
        return result.is_acknowledged

    async def _drain(self, node: str) -> bool:
        self._recorder.begin_drain(node)
        expected = self._recorder.availability[node]
        result = await self._request(expected, "drain", "node", "update", "--availability", "drain", "--yes", "--detach", node)
        await self._verify(node, "availability", expected)
        return result.is_acknowledged

    async def _change_role(self, node: str, role: str) -> bool:
        """Promote or demote a node. Return True if the outcome is known, which includes a refused demotion."""
        expected, subcommand = self._recorder.roles[node], "promote" if role == "manager" else "demote"
        result = await self._request(expected, role, "node", subcommand, "--detach", node)
        await self._verify(node, "role", expected)
        return result.is_acknowledged or result.is_refused

    async def _retry(self, attempt: Callable[[], Awaitable[bool]]) -> None:
        while not await attempt():
            await asyncio.sleep(self._rng.uniform(0.5, 2.0))

    async def _request(self, expected: ExpectedValue[str], value: str, *arguments: str) -> CommandResult:
        """Run a command that sets a node attribute to `value`, and record its outcome."""
        was_open = value in expected.open
        expected.open.add(value)
        node = self._testbed.random_node(self._recorder.managers(), self._rng)
        result = await self._testbed.command(node, *arguments)
        if result.is_acknowledged:
            expected.note_acknowledged(value)
        elif result.is_refused and not was_open:
            expected.open.discard(value)
        self._recorder.count(f"{arguments[1]}-{result.outcome}")
        self._recorder.log(f"{' '.join(arguments)} at {node.name}: {result.outcome} {result.err.strip()}")
        return result

    async def _verify(self, name: str, what: str, expected: ExpectedValue[str]) -> None:
        """Read a node attribute from a random manager. Raises Violation if the value is not one that was requested."""
        manager = self._testbed.random_node(self._recorder.managers(), self._rng)
        result = await self._testbed.command(manager, "node", "inspect", name, "-o", "json")
        if result.is_acknowledged:
            check_expected(f"the {what} of {name}", expected, result.json()[what])
