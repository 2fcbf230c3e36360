"""What is true of the stacks, judged by their programs and by the files that users committed. It never asks stackd."""

from collections import Counter, defaultdict
from typing import NamedTuple

from tests.explore.shapes import NEIGHBOUR, STACK, Build
from tests.explore.world import CRASHED, NODES

SERVERS = ("web", "worker", "client", "db", NEIGHBOUR)
"""The roles that keep running, unlike jobs."""


class Program(NamedTuple):
    """What a process runs, as far as a file decides it."""

    role: str
    build: Build
    secret: str = ""

    @classmethod
    def of(cls, process):
        return cls(process.role, process.build, process.secret)


class Witness:
    """Compares the processes of a `Run` with its releases. `suffix` selects the copy of a stack in another environment."""

    def __init__(self, run):
        self._run = run

    def asked(self, release, stack):
        """Count the programs that a release asks for, without a service that the user has stopped."""
        shape = self._run.shape
        if stack == NEIGHBOUR:
            return Counter([Program(NEIGHBOUR, release.partner)])
        replicas = release.replicas
        if shape.is_global:
            replicas = len(NODES) - len(self._run.away)
        programs = [Program("web", release.build, release.secret)] * replicas
        if release.worker and not self._run.is_worker_stopped:
            programs.append(Program("worker", release.worker))
        if shape.has_database:
            programs.append(Program("db", Build()))
        if shape.migrates_rows:
            programs.append(Program("client", release.build))
        return Counter(programs)

    def running(self, stack):
        return [process for process in self._servers(stack) if process.exit_code is None]

    def strangers(self, release, stack, suffix=""):
        """Return the running processes that a release doesn't ask for."""
        asked = self.asked(release, stack)
        return [process for process in self.running(stack + suffix) if Program.of(process) not in asked]

    def works_as(self, release, stack, suffix=""):
        """Return True if a stack runs exactly this release, all of it works, and its requests can reach it."""
        return self.runs_as(release, stack, suffix) and not self.is_cut_off(stack + suffix)

    def is_cut_off(self, stack):
        """Return True if a firewall is between the entry node and every process of a stack's `web`."""
        processes = self._run.running("web", stack)
        return self._run.shape.has_probes and bool(processes) and all(map(self._run.world.is_behind_firewall, processes))

    def runs_as(self, release, stack, suffix=""):
        """Return True if a stack runs exactly this release, and all of it works."""
        running = self.running(stack + suffix)
        if not release.part(stack).is_good or not all(map(self._has_answered, running)):
            return False
        if stack == STACK and not self._has_worker_name(release, stack + suffix):
            return False
        if stack + suffix == STACK and self._run.is_scaled_by_hand:
            return False  # the count of processes matches while an added replica is between two crashes
        return Counter(map(Program.of, running)) == self.asked(release, stack)

    def unserved(self, release, stack, since, suffix, unnoticed_until):
        """Count the replicas of a release that haven't served at any moment from `since` on.

        A lost process counts until the time that `unnoticed_until` has for its slot, build and node.
        """
        replicas = set()
        for process in self._servers(stack + suffix):
            counts_until = max(process.ended_at, unnoticed_until.get((process.slot, process.build, process.node), 0))
            if self._has_answered(process) and counts_until >= since:
                replicas.add((Program.of(process), process.slot))
        return self.asked(release, stack) - Counter(program for program, _ in replicas)

    def working_builds(self, stack):
        """Return the build of each role whose processes all run one good build, and answer."""
        by_role = defaultdict(list)
        for process in self.running(stack):
            by_role[process.role].append(process)
        working = {}
        for role, processes in by_role.items():
            build = processes[0].build
            if build.is_good and all(process.build == build and self._has_answered(process) for process in processes):
                working[role] = build
        return working

    def crashes(self, build):
        return sum(process.build == build and process.exit_code == CRASHED for process in self._servers(STACK))

    def _servers(self, stack):
        return [process for process in self._run.world.processes() if process.stack == stack and process.role in SERVERS]

    def _has_answered(self, process):
        return process.healthy_at <= self._run.world.now()

    def _has_worker_name(self, release, stack):
        workers = self._run.running("worker", stack)
        return all(process.slot.startswith(f"{stack}_{release.worker_name}.") for process in workers)
