"""Network checks for chaos runs: a service that clients call from all nodes, and `stackd doctor` after each recovery.

The clients resolve the service by name and connect to its virtual IP, wherever its tasks run. Each client records the time of
its last successful request.
"""

from __future__ import annotations

import time

from tests.chaos.cluster.recorder import Recorder
from tests.chaos.cluster.testbed import ENGINE_NODE, IMAGE, ChaosTestbed

STACK = "talk"

_CHECKS = ("networks", "all nodes")
"""Names of the network checks of `stackd doctor`: one for the local node and one for the whole cluster."""

STACK_FILE = """\
name: {stack}
x-stackd: {{executor: auto}}
services:
  web:
    image: {image}
    command: [busybox, httpd, -f, -p, "80", -h, {place}]
    volumes: ["{place}:{place}:ro"]
    stop_grace_period: 1s
    deploy:
      replicas: 3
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
      placement: {{constraints: ["node.hostname != {elsewhere}"]}}
"""
"""The stack file of the network check. It avoids the Docker node, whose dockerd is outside that node's network namespace and
cannot join the overlay network.
"""


class NetworkChecker:
    """Deploys a web service with clients, and checks the networks of each node."""

    def __init__(self, testbed: ChaosTestbed, recorder: Recorder) -> None:
        self._testbed = testbed
        self._recorder = recorder
        self._directory = testbed.records.parent / STACK
        self._directory.mkdir()
        (self._directory / "word").write_text("hello\n")

    async def deploy(self) -> bool:
        """Deploy the web service and its clients. Return True if the command succeeded."""
        file = self._testbed.directory / f"{STACK}.yaml"
        excluded_node = self._testbed.nodes[ENGINE_NODE].name
        file.write_text(STACK_FILE.format(stack=STACK, image=IMAGE, place=self._directory, elsewhere=excluded_node))
        node = next(node for node in self._testbed.nodes if node.name in self._recorder.managers())
        result = await self._testbed.command(node, "apply", "-f", str(file), "--detach", "--yes")
        return result.is_acknowledged

    async def passes_doctor(self, name: str, ignored_stack: str = "") -> bool:
        """Return True if `stackd doctor` finds no network problem on the node or, on a manager, in the cluster.

        Problems of `ignored_stack` don't count, because its tasks and networks are constantly created and removed.
        """
        node = next(node for node in self._testbed.nodes if node.name == name)
        result = await self._testbed.command(node, "doctor", "--data-dir", str(node.data), "-o", "json")
        if not result.out:
            return False  # the command timed out
        found = [one for one in result.json()["items"] if one["name"] in _CHECKS]
        faults = [one["message"] for one in found if one["level"] != "ok"]
        faults = [fault for fault in faults if "another network namespace" not in fault]  # true of the Docker node here
        faults = [fault for fault in faults if not (ignored_stack and fault.startswith(f"{ignored_stack}_"))]
        lacks_cluster_check = name in self._recorder.certain_managers() and not any(one["name"] == _CHECKS[1] for one in found)
        for fault in faults or (["the cluster-wide network check is missing"] if lacks_cluster_check else []):
            self._recorder.log(f"doctor on {name}: {fault}")
        return not faults and not lacks_cluster_check

    async def is_reachable_from_all_nodes(self) -> bool:
        """Return True if the client on every node got a response within the last five seconds."""
        now = time.time()
        unreachable = [node.name for node in self._testbed.nodes[:ENGINE_NODE] if now - self._last_response_time(node.name) > 5]
        if unreachable:
            self._recorder.log(f"{STACK} is unreachable from {' '.join(unreachable)}")
        return not unreachable

    def _last_response_time(self, node: str) -> float:
        try:
            return float((self._directory / node).read_text() or 0)
        except FileNotFoundError:
            return 0.0
