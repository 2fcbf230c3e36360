"""A database while chaos goes on: it counts in a volume, and tells the outside each number that it has written.

Whenever it starts, it has to find at least what it has told; and nobody else may write to its volume while it runs. It is
updated and drained like everything else.
"""

from __future__ import annotations

import asyncio
import random
from pathlib import Path

from tests.chaos.cluster.recorder import Recorder, Violation
from tests.chaos.cluster.testbed import IMAGE, Ground

STACK = "ledger"

PROGRAM = """
        trap 'exit 0' TERM
        row=$$(cat /data/row 2>/dev/null || echo 0)
        told=$$(cat {records}/told 2>/dev/null || echo 0)
        [ "$$row" -ge "$$told" ] || echo "$$TASK on $$NODE finds row $$row, and $$told was written" >> {records}/broken
        echo "$$TASK" > /data/owner || exit 1
        while :; do
          sleep 0.2 & wait
          owner=$$(cat /data/owner)
          [ "$$owner" = "$$TASK" ] || echo "$$TASK on $$NODE writes beside $$owner" >> {records}/broken
          next=$$((row + 1))
          echo "$$next" > /data/next && mv /data/next /data/row && row=$$next && echo "$$row" > {records}/told
        done"""


def text(release: int, records: Path) -> str:
    """The stack file of one release."""
    return f"""\
name: {STACK}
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
    deploy:
      restart_policy: {{delay: 200ms}}
      update_config: {{order: start-first, monitor: 300ms, failure_action: continue}}
volumes:
  data: {{}}
"""


class Database:
    """The stack, and whoever works with it."""

    def __init__(self, ground: Ground, recorder: Recorder, seed: int) -> None:
        self._ground = ground
        self._recorder = recorder
        self._chance = random.Random(f"{seed}-{STACK}")
        self._records = ground.records.parent / STACK
        self._records.mkdir(exist_ok=True)
        self._release = 0

    @property
    def told(self) -> int:
        """The last row that the database has said to have written."""
        try:
            return int((self._records / "told").read_text() or 0)
        except FileNotFoundError:
            return 0

    async def work(self) -> None:
        """One release after the other, and a look at what the database says."""
        while True:
            await self.deploy()
            for _ in range(self._chance.randint(4, 30)):
                await asyncio.sleep(0.25)
                self.check()

    async def deploy(self) -> bool:
        """Deploy the next release; whether it was acknowledged."""
        self._release += 1
        file = self._ground.directory / f"{STACK}.yaml"
        file.write_text(text(self._release, self._records))
        manager = self._ground.one_of(self._recorder.managers(), self._chance)
        ended = await self._ground.command(manager, "apply", "-f", str(file), "--detach", "--yes")
        self._recorder.tell(f"deploy {self._release} of {STACK} at {manager.name}: {ended.word} {ended.said.strip()}")
        return ended.is_acknowledged

    def check(self) -> None:
        """Raises Violation if a row was lost, or two wrote at once."""
        broken = self._records / "broken"
        if broken.exists():
            raise Violation(f"the data of {STACK}: {broken.read_text().strip()}")

    async def writes(self) -> bool:
        """Whether it goes on counting."""
        before = self.told
        await asyncio.sleep(1.0)
        self.check()
        return self.told > before
