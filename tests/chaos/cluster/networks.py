"""Networks while chaos goes on: a service that every node asks for, and what `stackd doctor` says of networks after each heal.

Clients find the service by its name and reach it through its virtual address, on whichever nodes its tasks are. Each writes
down when it was last answered.
"""

from __future__ import annotations

import time

from tests.chaos.cluster.recorder import Recorder
from tests.chaos.cluster.testbed import ENGINE_NODE, IMAGE, Ground

STACK = "talk"

_CHECKS = ("networks", "all nodes")
"""What doctor calls its findings of networks: of the node itself, and of all."""

TEXT = """\
name: {stack}
services:
  web:
    image: {image}
    command: [busybox, httpd, -f, -p, "80", -h, {place}]
    volumes: ["{place}:{place}"]
    stop_grace_period: 1s
    deploy:
      replicas: 3
      restart_policy: {{delay: 200ms}}
      placement: {{constraints: ["node.hostname != {elsewhere}"]}}
  client:
    image: {image}
    environment: {{NODE: "{{{{.Node.Hostname}}}}"}}
    command:
      - sh
      - -c
      - |
        trap 'exit 0' TERM
        while :; do
          busybox timeout 3 busybox wget -q -O /dev/null http://web/word && date +%s > {place}/$$NODE
          sleep 1 & wait
        done
    volumes: ["{place}:{place}"]
    stop_grace_period: 1s
    deploy:
      mode: global
      restart_policy: {{delay: 200ms}}
      placement: {{constraints: ["node.hostname != {elsewhere}"]}}
"""
"""Not on the node with the engine, which isn't in that node's own network: there such a network ends."""


class Networks:
    """The service, its clients, and whoever looks at the networks of a node."""

    def __init__(self, ground: Ground, recorder: Recorder) -> None:
        self._ground = ground
        self._recorder = recorder
        self._place = ground.records.parent / STACK
        self._place.mkdir()
        (self._place / "word").write_text("hello\n")

    async def deploy(self) -> bool:
        """Whether it was acknowledged."""
        file = self._ground.directory / f"{STACK}.yaml"
        elsewhere = self._ground.nodes[ENGINE_NODE].name
        file.write_text(TEXT.format(stack=STACK, image=IMAGE, place=self._place, elsewhere=elsewhere))
        node = next(node for node in self._ground.nodes if node.name in self._recorder.managers())
        ended = await self._ground.command(node, "apply", "-f", str(file), "--detach", "--yes")
        return ended.is_acknowledged

    async def are_clean(self, name: str, but: str = "") -> bool:
        """Whether doctor finds nothing wrong with the networks of this node; on a manager, of all. The tasks of the stack `but`
        come and go all the time, and its networks with them."""
        node = next(node for node in self._ground.nodes if node.name == name)
        ended = await self._ground.command(node, "doctor", "--data-dir", str(node.data), "-o", "json")
        if not ended.out:
            return False  # it took too long
        found = [one for one in ended.json()["items"] if one["name"] in _CHECKS]
        faults = [one["message"] for one in found if one["level"] != "ok"]
        faults = [fault for fault in faults if not (but and fault.startswith(f"{but}_"))]
        is_silent = name in self._recorder.sure_managers() and not any(one["name"] == _CHECKS[1] for one in found)
        for fault in faults or (["no word of the networks of all nodes"] if is_silent else []):
            self._recorder.tell(f"doctor on {name}: {fault}")
        return not faults and not is_silent

    async def lead_everywhere(self) -> bool:
        """Whether the clients on all nodes have just been answered."""
        now = time.time()
        silent = [node.name for node in self._ground.nodes[:ENGINE_NODE] if now - self._answered_at(node.name) > 5]
        if silent:
            self._recorder.tell(f"{STACK} doesn't answer {' '.join(silent)}")
        return not silent

    def _answered_at(self, node: str) -> float:
        try:
            return float((self._place / node).read_text() or 0)
        except FileNotFoundError:
            return 0.0
