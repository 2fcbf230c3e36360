"""Simulated operators for chaos runs. They drain, activate, promote and demote nodes, and run read-only commands on any node.

An operator retries each change until its outcome is known.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial

from tests.chaos.cluster.commands import Ended
from tests.chaos.cluster.recorder import Asked, Recorder, check_asked
from tests.chaos.cluster.testbed import MANAGERS, Ground

PAUSE_SECONDS = (2.0, 8.0)
DRAINED_SECONDS = (1.0, 12.0)

LOOKS: Sequence[Sequence[str]] = (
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

    def __init__(self, ground: Ground, recorder: Recorder, seed: int, what: str) -> None:
        self._ground = ground
        self._recorder = recorder
        self._chance = random.Random(f"{seed}-{what}")

    async def drain_in_turn(self) -> None:
        """Repeatedly drain a random node, and reactivate it after a pause."""
        while True:
            await asyncio.sleep(self._chance.uniform(*PAUSE_SECONDS))
            node = self._chance.choice(sorted(self._recorder.availability))
            await self._insist(partial(self._drain, node))
            await asyncio.sleep(self._chance.uniform(*DRAINED_SECONDS))
            await self._insist(partial(self.activate, node))

    async def change_roles(self) -> None:
        """Promote and demote random nodes forever, keeping at least the initial number of managers."""
        while True:
            await asyncio.sleep(self._chance.uniform(*PAUSE_SECONDS))
            sure = self._recorder.sure_managers()
            workers = sorted(self._recorder.roles.keys() - sure)
            if len(sure) > MANAGERS and (not workers or self._chance.random() < 0.5):
                await self._insist(partial(self._change_role, self._chance.choice(sorted(sure)), "worker"))
            elif workers:
                await self._insist(partial(self._change_role, self._chance.choice(workers), "manager"))

    async def look_around(self) -> None:
        """Run random read-only commands on random nodes. Each must succeed or report an error without crashing."""
        while True:
            await asyncio.sleep(self._chance.uniform(*PAUSE_SECONDS))
            node = self._ground.one_of({node.name for node in self._ground.nodes}, self._chance)
            ended = await self._ground.command(node, *self._chance.choice(LOOKS))
            self._recorder.count(f"looks-{ended.word}")

    async def activate(self, node: str) -> bool:
        """Set the node's availability to active. Return True if the command succeeded."""
        asked = self._recorder.availability[node]
        ended = await self._ask(asked, "active", "node", "update", "--availability", "active", "--detach", node)
        if ended.is_acknowledged:
            self._recorder.end_drain(node)
        return ended.is_acknowledged

    async def _drain(self, node: str) -> bool:
        self._recorder.begin_drain(node)
        asked = self._recorder.availability[node]
        ended = await self._ask(asked, "drain", "node", "update", "--availability", "drain", "--detach", node)
        await self._look(node, "availability", asked)
        return ended.is_acknowledged

    async def _change_role(self, node: str, role: str) -> bool:
        """Promote or demote a node. Return True if the outcome is known, which includes a refused demotion."""
        asked, word = self._recorder.roles[node], "promote" if role == "manager" else "demote"
        ended = await self._ask(asked, role, "node", word, "--detach", node)
        await self._look(node, "role", asked)
        return ended.is_acknowledged or ended.is_refused

    async def _insist(self, ask: Callable[[], Awaitable[bool]]) -> None:
        while not await ask():
            await asyncio.sleep(self._chance.uniform(0.5, 2.0))

    async def _ask(self, asked: Asked[str], value: str, *arguments: str) -> Ended:
        """Run a command that sets a node attribute to `value`, and record its outcome."""
        was_open = value in asked.open
        asked.open.add(value)
        node = self._ground.one_of(self._recorder.managers(), self._chance)
        ended = await self._ground.command(node, *arguments)
        if ended.is_acknowledged:
            asked.note_acknowledged(value)
        elif ended.is_refused and not was_open:
            asked.open.discard(value)
        self._recorder.count(f"{arguments[1]}-{ended.word}")
        self._recorder.tell(f"{' '.join(arguments)} at {node.name}: {ended.word} {ended.said.strip()}")
        return ended

    async def _look(self, name: str, what: str, asked: Asked[str]) -> None:
        """Read a node attribute from a random manager. Raises Violation if the value is not one that was requested."""
        manager = self._ground.one_of(self._recorder.managers(), self._chance)
        ended = await self._ground.command(manager, "node", "inspect", name, "-o", "json")
        if ended.is_acknowledged:
            check_asked(f"the {what} of {name}", asked, ended.json()[what])
