"""Chaos test of sources: pushes and edits are deployed while any one manager is away, or has a full disk.

Three managers with Docker have a git source with an automatic builder, and a directory source on a follower. Each fault happens
once, in an order that the seed chooses, with a push and an edit. These invariants are checked in the engines' containers:

- The other nodes run the push without a command, and its image is not from the node that is away.
- The builds move only if their node is hit. Its return changes no image.
- The other nodes run the edit. If the directory's manager is away, they keep its stack, and get the edit once it is back.
- No daemon exits unexpectedly or logs a traceback.
"""

from __future__ import annotations

import contextlib
import random
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from tests.chaos.cluster.commands import accepted_command
from tests.chaos.cluster.recorder import Recorder, Violation, check_log
from tests.chaos.cluster.testbed import keep_logs
from tests.support.hosts.building_managers import BASE, MANAGERS, SERVICE, BuildingManagers, building_managers
from tests.support.hosts.cluster import Cluster, ClusterNode
from tests.support.hosts.small_disks import full_disk, small_disk

DISK = "512m"
LIVE_SECONDS = 120.0
SLOW_SECONDS = 10
"""Time that a build takes on a node which is to be hit during it. A node that is only cut off then still finishes it."""


@contextlib.contextmanager
def cut_off(cluster: Cluster, node: ClusterNode) -> Iterator[None]:
    cluster.network.disconnect(node.host_of)
    yield
    cluster.network.reconnect(node.host_of)


@contextlib.contextmanager
def killed(cluster: Cluster, node: ClusterNode) -> Iterator[None]:
    with cut_off(cluster, node):
        node.kill()
        yield
    node.start_soon()


@contextlib.contextmanager
def drained(_cluster: Cluster, node: ClusterNode) -> Iterator[None]:
    accepted_command(node, "node", "update", "--availability", "drain", "--yes", "--detach", node.name)
    yield
    accepted_command(node, "node", "update", "--availability", "active", "--detach", node.name)


def out_of_space(_cluster: Cluster, node: ClusterNode) -> contextlib.AbstractContextManager[None]:
    return full_disk(node.data)


class Round(NamedTuple):
    fault: Callable[[Cluster, ClusterNode], contextlib.AbstractContextManager[None]]
    target: str
    is_during_build: bool = False


ROUNDS = (
    Round(killed, "leading builder", is_during_build=True),
    Round(cut_off, "builder", is_during_build=True),
    Round(out_of_space, "leading builder"),
    Round(drained, "builder"),
    Round(killed, "directory"),
)


def run(seed: int, directory: Path, logs: Path) -> dict[str, object]:
    """Run the test in `directory`, copy its timeline and daemon logs to `logs`, and return its statistics. Raises Violation."""
    rng = random.Random(seed)
    recorder = Recorder()
    with contextlib.ExitStack() as stack:
        for number in range(MANAGERS):
            stack.enter_context(small_disk(directory / f"node{number + 1}" / "data", DISK))
        site = stack.enter_context(building_managers(directory, directory))
        try:
            sources = Sources(site, directory / "watched", recorder, rng)
            sources.add()
            rounds = enumerate(rng.sample(ROUNDS, len(ROUNDS)), 1)
            seconds = [sources.play(chosen, f"v{number}") for number, chosen in rounds]
            for node in site.cluster.nodes:
                check_log(node.log)
        except Violation as violation:
            violation.add_note(site.cluster.report())
            raise
        finally:
            keep_logs(site.cluster, recorder, logs)
    return {"seed": seed, "source_faults": len(ROUNDS), "slowest_push_s": round(max(seconds), 1)}


class Sources:
    """The two sources, and the nodes that have their builds and their directory."""

    def __init__(self, site: BuildingManagers, watched: Path, recorder: Recorder, rng: random.Random) -> None:
        self._site = site
        self._cluster = site.cluster
        self._watched = watched
        self._recorder = recorder
        self._builder = rng.choice(self._cluster.nodes)
        self._holder = rng.choice(self._others(self._cluster.leader()))
        self._version = "v0"

    def add(self) -> None:
        self._watched.mkdir()
        self._edit(self._version)
        self._site.push(self._version)
        leader = self._cluster.leader()
        git = ("--git", str(self._site.repository.path), "--interval", "5s")
        accepted_command(leader, "source", "add", "shop", *git, "--builder", self._builder.name, "--auto-builder")
        accepted_command(leader, "source", "add", "lab", "--dir", str(self._watched), "--node", self._holder.name)
        self._await_everywhere()

    def play(self, chosen: Round, version: str) -> float:
        """Push and edit during one fault, and return the seconds from the fault until the push was live."""
        victim = self._prepare(chosen.target)
        others = self._others(victim)
        if chosen.is_during_build:
            self._begin_slow_build(version)
        self._recorder.log(f"{victim.name} ({chosen.target}) is {chosen.fault.__name__}")
        began = time.monotonic()
        with chosen.fault(self._cluster, victim):
            if not chosen.is_during_build:
                self._site.push(version)
            self._edit(version)
            builder = self._await(lambda: self._site.builder_of(version, others), f"the push {version} is live")
            seconds = time.monotonic() - began
            self._follow_builder(self._cluster.named(builder), victim)
            if victim is not self._holder or chosen.fault is drained:
                self._await(lambda: self._runs_edit(version, others), f"the edit {version} is live")
            elif not self._runs_edit(self._version, others):
                raise Violation(f"the directory's stack has changed while {victim.name} was away")
        self._version = version
        self._await_everywhere()
        return seconds

    def _prepare(self, target: str) -> ClusterNode:
        """Make the directory's manager a follower, and return the node to hit."""
        if self._cluster.leader() is self._holder:
            with killed(self._cluster, self._holder):
                self._cluster.leader(self._others(self._holder))
            self._await_everywhere()
        if target == "directory":
            return self._holder
        if target == "leading builder":
            self._builder = self._cluster.leader()
            accepted_command(self._builder, "source", "update", "shop", "--builder", self._builder.name, "--auto-builder")
        return self._builder

    def _begin_slow_build(self, version: str) -> None:
        def count_builds() -> int:
            return self._builder.log.read_text().count("building: services=")

        before = count_builds()
        self._site.push(version, step=f"[ $BUILDER != {self._builder.name} ] || sleep {SLOW_SECONDS}")
        self._await(lambda: count_builds() > before, f"{self._builder.name} builds {version}")

    def _follow_builder(self, builder: ClusterNode, victim: ClusterNode) -> None:
        self._recorder.log(f"{builder.name} has built it")
        if builder is victim:
            raise Violation(f"the image is from {victim.name}, which was away")
        if self._builder not in (builder, victim):
            raise Violation(f"the builds have left {self._builder.name}, which no fault has hit")
        self._builder = builder

    def _edit(self, version: str) -> None:
        stack = f"services:\n  job: {{image: '{BASE}', environment: [LAB={version}], {SERVICE}}}\n"
        (self._watched / "lab.yaml").write_text(stack)

    def _runs_edit(self, version: str, nodes: Sequence[ClusterNode]) -> bool:
        return all(any(variables.get("LAB") == version for variables in self._site.containers(node)) for node in nodes)

    def _await_everywhere(self) -> None:
        nodes = self._cluster.nodes
        builder = self._await(lambda: self._site.builder_of(self._version, nodes), "all nodes run the push")
        if builder != self._builder.name:
            raise Violation(f"the image of {builder} runs in place of that of {self._builder.name}")
        self._await(lambda: self._runs_edit(self._version, nodes), "all nodes run the edit")
        self._cluster.until_ready(MANAGERS)

    def _await[T](self, probe: Callable[[], T], what: str) -> T:
        end = time.monotonic() + LIVE_SECONDS
        while not (result := probe()):
            if time.monotonic() > end:
                raise Violation(f"timed out after {LIVE_SECONDS:.0f} s waiting until {what}")
            time.sleep(1)
        self._recorder.log(what)
        return result

    def _others(self, node: ClusterNode) -> list[ClusterNode]:
        return [other for other in self._cluster.nodes if other is not node]
