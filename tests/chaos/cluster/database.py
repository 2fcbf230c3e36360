"""A stateful workload for chaos runs: a task that increments a counter in a volume, and reports each value outside the cluster.

At every start, the task must find at least the last value that it reported. No other task may write to its volume while it
runs. The service is updated and drained like the others.
"""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

from tests.chaos.cluster.recorder import Recorder, Violation
from tests.chaos.cluster.testbed import IMAGE, ChaosTestbed

STACK = "ledger"

PROGRAM = """
        trap 'exit 0' TERM
        row=$$(cat /data/row 2>/dev/null || echo 0)
        told=$$(cat {records}/told 2>/dev/null || echo 0)
        [ "$$row" -ge "$$told" ] || echo "$$TASK on $$NODE found row $$row, but row $$told was written" >> {records}/broken
        echo "$$TASK" > /data/owner || exit 1
        while :; do
          sleep 0.2 & wait
          owner=$$(cat /data/owner)
          [ "$$owner" = "$$TASK" ] || echo "$$TASK on $$NODE shares its volume with $$owner" >> {records}/broken
          next=$$((row + 1))
          echo "$$next" > /data/next && mv /data/next /data/row && row=$$next && echo "$$row" > {records}/told
        done"""


def stack_file(release: int, records: Path) -> str:
    """Return the stack file for one release of the database. Every second one asks for an overlap, which it must not get."""
    deploy = "{update_config: {order: start-first}}" if release % 2 else "{}"
    return f"""\
name: {STACK}
x-stackd: {{executor: auto}}
services:
  db:
    image: {IMAGE}
    environment:
      RELEASE: "{release}"
      TASK: "{{{{.Task.ID}}}}"
      NODE: "{{{{.Node.Hostname}}}}"
    command:
      - sh
      - -c
      - |{PROGRAM.format(records=records)}
    volumes:
      - data:/data
      - {records}:{records}
    stop_grace_period: 3s
    deploy: {deploy}
volumes:
  data: {{}}
"""


class Database:
    """Deploys the database stack repeatedly and checks its data."""

    def __init__(self, testbed: ChaosTestbed, recorder: Recorder, seed: int) -> None:
        self._testbed = testbed
        self._recorder = recorder
        self._rng = random.Random(f"{seed}-{STACK}")
        self._records = testbed.records.parent / STACK
        self._records.mkdir(exist_ok=True)
        self._release = 0

    @property
    def last_row(self) -> int:
        """Return the last row number that the database reported as written."""
        try:
            return int((self._records / "told").read_text() or 0)
        except FileNotFoundError:
            return 0

    async def work(self) -> None:
        """Deploy new releases forever, and check the database's reports between deployments."""
        while True:
            await self.deploy()
            for _ in range(self._rng.randint(4, 30)):
                await asyncio.sleep(0.25)
                self.check()

    async def deploy(self) -> bool:
        """Deploy the next release of the database. Return True if the command succeeded."""
        self._release += 1
        file = self._testbed.directory / f"{STACK}.yaml"
        file.write_text(stack_file(self._release, self._records))
        manager = self._testbed.random_node(self._recorder.managers(), self._rng)
        result = await self._testbed.command(manager, "apply", "-f", str(file), "--detach", "--yes")
        self._recorder.log(f"deploy {self._release} of {STACK} at {manager.name}: {result.outcome} {result.err.strip()}")
        return result.is_acknowledged

    def check(self) -> None:
        """Raise Violation if the database lost a row, or if two tasks wrote to its volume at once."""
        broken = self._records / "broken"
        if broken.exists():
            raise Violation(f"data check of {STACK} failed: {broken.read_text().strip()}")

    async def is_writing(self) -> bool:
        """Return True if the database writes a new row within one second."""
        before = self.last_row
        await asyncio.sleep(1.0)
        self.check()
        return self.last_row > before
