"""Benchmark of a five-node cluster with three managers, against Docker Swarm: `make bench NAME=cluster`.

Swarm and stackd run in turn on the same five Docker Engines, each in a network namespace. The service has 40 tasks of one
static image (eight per node) on Docker's bridge network, with restart delay 0 and, by default, monitor 1 ns. Each scenario is
measured identically on both and printed with the ratio. `--ours-only` skips Swarm, and `--rows` selects scenarios. Needs root
and dockerd, and takes 20 minutes on two cores.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, Protocol

from benchmarks.peers.swarm_cluster import swarm_cluster
from benchmarks.suites.agents import cpu_seconds, resident_megabytes
from benchmarks.support.cluster_testbed import HOSTS, MANAGERS, TASKS, DockerHosts, TaskCounts, docker_hosts, wait, watch
from benchmarks.support.figures import figure
from benchmarks.support.stackd_cluster import stackd_cluster

WORKER = HOSTS - 1
IDLE_SECONDS = 30.0
BULK_SERVICES = 300
BULK_ROUNDS = 5
LISTS = 20
WRITE_POLL_SECONDS = 0.05

Figures = dict[str, float]


class Orchestrator(Protocol):
    """The operations that the benchmark needs from Swarm and stackd. Nodes are host indexes; `via` is the manager to call."""

    name: str

    def form(self) -> None: ...
    def ready(self, asked: int = 0) -> int: ...
    def is_down(self, number: int, asked: int = 0) -> bool: ...
    def leader(self) -> int: ...
    def deploy(
        self,
        release: str,
        *,
        parallelism: int = 1,
        order: str = "stop-first",
        asked: int = 0,
        monitor: float = 1e-9,
        failure_action: str = "pause",
    ) -> None: ...
    def rollout(self, asked: int = 0) -> str: ...
    def remove(self) -> None: ...
    def set_availability(self, number: int, availability: str) -> None: ...
    def write(self, via: int) -> bool: ...
    def kill_manager(self, number: int) -> None: ...
    def restart_manager(self, number: int) -> None: ...
    def pids(self, number: int) -> list[int]: ...
    def create_many(self, number: int, via: int) -> float: ...
    def list_services(self, via: int) -> int: ...
    def remove_many(self, via: int) -> None: ...


class Scenarios:
    """Runs the benchmark scenarios on one orchestrator. Every scenario except the removal leaves 40 tasks of the latest release
    spread over all nodes.
    """

    def __init__(self, orchestrator: Orchestrator, engines: DockerHosts) -> None:
        self._orchestrator = orchestrator
        self._engines = engines
        self._releases = iter(range(1, 1000))
        self._release = ""
        self.figures: Figures = {}

    def run(self, names: Collection[str], *, is_peer: bool = False) -> Figures:
        """Measure the named scenarios. Cluster formation and service creation always run, because the others depend on them.

        If the peer fails a scenario, that is printed as a result, and the next scenario is tried.
        """
        self._form()
        self._create()
        for name, measure in self._scenarios.items():
            try:
                if name in names:
                    measure(self)
            except Exception as error:
                if not is_peer:
                    raise
                figure(f"{self._orchestrator.name}_{name}_failed", 1, "", error=repr(error))
        return self.figures

    def _record(self, name: str, value: float, unit: str = "s") -> None:
        self.figures[name] = value
        figure(f"{self._orchestrator.name}_{name}", value, unit)

    def _form(self) -> None:
        began = time.monotonic()
        self._orchestrator.form()
        self._record("form_ready", wait(lambda: self._orchestrator.ready() == HOSTS, began))

    def _deploy(self, **settings: Any) -> float:
        """Deploy the next version of the benchmark service, and return the monotonic start time."""
        self._release = str(next(self._releases))
        began = time.monotonic()
        self._orchestrator.deploy(self._release, **settings)
        return began

    def _is_rolled_out(self, running: TaskCounts) -> bool:
        return running.by_release == {self._release: TASKS}

    def _create(self) -> None:
        began = self._deploy()
        self._record("create_40", watch(self._engines, self._is_rolled_out, began).seconds)

    def _rolling_updates(self) -> None:
        for order in ("stop-first", "start-first"):
            for parallelism in (1, 4, 10):
                self._rolling_update(parallelism, order)

    def _rolling_update(self, parallelism: int, order: str) -> None:
        began = self._deploy(parallelism=parallelism, order=order)
        seen = watch(self._engines, self._is_rolled_out, began)
        name = f"roll_{order}_{parallelism}"
        self._record(name, seen.seconds)
        if order == "stop-first":
            self._record(f"{name}_lowest", seen.lowest, "tasks")
        else:
            self._record(f"{name}_highest", seen.highest, "tasks")
        wait(lambda: self._orchestrator.rollout() == "completed")

    def _failed_updates(self) -> None:
        self._fail_and_pause()
        self._fail_and_roll_back()

    def _deploy_bad(self, action: str) -> float:
        """Start an update to a failing release at parallelism 4, and return the monotonic start time."""
        began = time.monotonic()
        self._orchestrator.deploy("bad", parallelism=4, monitor=2.0, failure_action=action)
        return began

    def _fail_and_pause(self) -> None:
        began = self._deploy_bad("pause")
        self._record("failed_update_paused", wait(lambda: self._orchestrator.rollout() == "paused", began))
        self._record("failed_update_broken", TASKS - self._engines.running().total, "tasks")
        self._spread()

    def _fail_and_roll_back(self) -> None:
        began, rolled_back = self._deploy_bad("rollback"), 0.0

        def is_undone(running: TaskCounts) -> bool:
            nonlocal rolled_back
            if not rolled_back and self._orchestrator.rollout() == "rollback_completed":
                rolled_back = time.monotonic() - began
            return rolled_back > 0 and self._is_rolled_out(running)

        seen = watch(self._engines, is_undone, began)
        self._record("failed_update_rolled_back", rolled_back)
        self._record("failed_update_all_old_running", seen.seconds)
        self._record("failed_update_lowest", seen.lowest, "tasks")

    def _drain(self) -> None:
        task_count = self._engines.running().by_host[WORKER]
        began = time.monotonic()
        self._orchestrator.set_availability(WORKER, "drain")
        self._record("drain_gone", watch(self._engines, lambda seen: seen.by_host[WORKER] == 0, began).seconds)
        self._record("drain_replaced", watch(self._engines, self._is_rolled_out, began).seconds)
        figure(f"{self._orchestrator.name}_drained", task_count, "tasks")
        self._orchestrator.set_availability(WORKER, "active")
        self._spread()

    def _spread(self) -> None:
        """Redeploy the service so that every node has tasks again."""
        began = self._deploy(parallelism=10)
        watch(self._engines, self._is_rolled_out, began)
        wait(lambda: self._orchestrator.rollout() == "completed")

    def _partition_worker(self) -> None:
        host = self._engines.hosts[WORKER]
        began = time.monotonic()
        self._engines.network.disconnect(host)
        self._record("cut_down", wait(lambda: self._orchestrator.is_down(WORKER), began))
        elsewhere = watch(self._engines, lambda seen: seen.total - seen.by_host[WORKER] == TASKS, began)
        self._record("cut_40_elsewhere", elsewhere.seconds)
        began = time.monotonic()
        self._engines.network.reconnect(host)
        self._record("healed_ready", wait(lambda: self._orchestrator.ready() == HOSTS, began))
        self._record("healed_duplicates_gone", watch(self._engines, self._is_rolled_out, began).seconds)
        self._spread()

    def _kill_dockerd(self) -> None:
        """Measure recovery after a worker's dockerd gets SIGKILL while its containers keep running."""
        engine = self._engines.engines[WORKER]
        began = time.monotonic()
        engine.kill()
        elsewhere = watch(self._engines, lambda seen: seen.total - seen.by_host[WORKER] == TASKS, began)
        self._record("engine_dead_to_tasks_elsewhere_s", elsewhere.seconds)
        engine.start()
        wait(lambda: self._orchestrator.ready() == HOSTS)
        watch(self._engines, self._is_rolled_out)
        self._spread()

    def _kill_leader(self) -> None:
        """Measure recovery after the leader gets SIGKILL during a rolling update."""
        leader = self._orchestrator.leader()
        via = next(number for number in range(MANAGERS) if number != leader)
        self._deploy(parallelism=1, order="stop-first")
        watch(self._engines, lambda seen: seen.by_release[self._release] >= TASKS // 4)
        began = time.monotonic()
        self._orchestrator.kill_manager(leader)
        self._record("leader_killed_next_write", wait(lambda: self._orchestrator.write(via), began, WRITE_POLL_SECONDS))
        self._record("leader_killed_node_down", wait(lambda: self._orchestrator.is_down(leader, via), began))

        def elsewhere(seen: TaskCounts) -> bool:
            return seen.total - seen.by_host[leader] == TASKS

        self._record("leader_killed_40_elsewhere", watch(self._engines, elsewhere, began).seconds)
        self._record("leader_killed_update_completed", wait(lambda: self._orchestrator.rollout(via) == "completed", began))
        began = time.monotonic()
        self._orchestrator.restart_manager(leader)
        self._record("leader_restarted_all_ready", wait(lambda: self._orchestrator.ready(via) == HOSTS, began))
        wait(lambda: self._orchestrator.write(leader))  # its node can be ready before the other managers have redialled it
        watch(self._engines, self._is_rolled_out)
        self._spread()

    def _lose_quorum(self) -> None:
        """Kill two of the three managers. The third must refuse writes, and all tasks should keep running."""
        leader = self._orchestrator.leader()
        dead = [number for number in range(MANAGERS) if number != leader]
        for number in dead:
            self._orchestrator.kill_manager(number)
        began = time.monotonic()
        accepted = self._orchestrator.write(leader)
        self._record("no_quorum_refused_after", time.monotonic() - began)
        if accepted:
            raise AssertionError("a write was accepted without a quorum")
        self._record("no_quorum_running", self._engines.running().total, "tasks")
        began = time.monotonic()
        with ThreadPoolExecutor(len(dead)) as pool:
            list(pool.map(self._orchestrator.restart_manager, dead))
        self._record("quorum_back_next_write", wait(lambda: self._orchestrator.write(leader), began, WRITE_POLL_SECONDS))
        wait(lambda: self._orchestrator.ready(leader) == HOSTS)
        watch(self._engines, self._is_rolled_out)

    def _idle(self) -> None:
        roles = {"leader": 0, "follower": 1, "worker": WORKER}
        pids = {role: self._orchestrator.pids(number) for role, number in roles.items()}
        before = {role: sum(map(cpu_seconds, role_pids)) for role, role_pids in pids.items()}
        time.sleep(IDLE_SECONDS)
        for role, role_pids in pids.items():
            self._record(
                f"idle_cpu_{role}", (sum(map(cpu_seconds, role_pids)) - before[role]) * 60 / IDLE_SECONDS, "CPU s a minute"
            )
            self._record(f"idle_rss_{role}", sum(map(resident_megabytes, role_pids)), "MiB")

    def _remove(self) -> None:
        began = time.monotonic()
        self._orchestrator.remove()
        self._record("remove_40", wait(lambda: not self._engines.running().total and not self._engines.containers(), began))

    def _many_services(self) -> None:
        """Measure creating and listing 300 services on the leader and through a follower, which forwards each call.

        The two alternate, so that other load on the machine affects both equally. The figures are medians over the rounds.
        """
        created, listed = defaultdict[str, list[float]](list), defaultdict[str, list[float]](list)
        for _ in range(BULK_ROUNDS):
            leader = self._orchestrator.leader()
            for role, via in (("leader", leader), ("follower", (leader + 1) % MANAGERS)):
                created[role].append(self._orchestrator.create_many(BULK_SERVICES, via))
                listed[role] += [self._list_time(via) for _ in range(LISTS)]
                self._orchestrator.remove_many(via)
        for role in created:
            self._record(f"create_300_services_by_{role}", statistics.median(created[role]))
            self._record(f"list_300_services_by_{role}", statistics.median(listed[role]))

    def _list_time(self, via: int) -> float:
        began = time.monotonic()
        found = self._orchestrator.list_services(via)
        took = time.monotonic() - began
        if found < BULK_SERVICES:
            raise AssertionError(f"expected {BULK_SERVICES} services in the list, found {found}")
        return took

    _scenarios: Mapping[str, Callable[[Scenarios], None]] = {
        "idle": _idle,
        "rolls": _rolling_updates,
        "fails": _failed_updates,
        "drain": _drain,
        "cut": _partition_worker,
        "engine": _kill_dockerd,
        "leader": _kill_leader,
        "quorum": _lose_quorum,
        "remove": _remove,
        "many": _many_services,
    }
    names = tuple(_scenarios)


def main(arguments: Sequence[str] = ()) -> int:
    """Measure Swarm, then stackd, and print one JSON line per figure."""
    parser = argparse.ArgumentParser(prog="cluster", description=__doc__)
    parser.add_argument("--ours-only", action="store_true", help="skip Swarm, and print stackd's figures without ratios")
    parser.add_argument("--rows", nargs="+", choices=Scenarios.names, default=Scenarios.names, help="run only these scenarios")
    options = parser.parse_args(arguments)
    peer: Figures = {}
    with docker_hosts() as engines:
        if not options.ours_only:
            with swarm_cluster(engines) as swarm:
                peer = Scenarios(swarm, engines).run(options.rows, is_peer=True)
        with stackd_cluster(engines) as orchestrator:
            ours = Scenarios(orchestrator, engines).run(options.rows)
    for name in ours:
        if peer.get(name):
            figure(f"{name}_over_swarm", ours[name] / peer[name], "ratio", ours=ours[name], base=peer[name])
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
