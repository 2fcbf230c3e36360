"""One sequence of operations on one shape: it begins with a converged stack, and ends with a corrected file."""

import asyncio
from collections import Counter, defaultdict
from typing import NamedTuple

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest
from stackd.api.control.service import HISTORY, HistoryRequest
from tests.explore.journal import RECOVERED, SETTLED, Journal
from tests.explore.operations import OPERATIONS, NotApplicable, correct, install
from tests.explore.shapes import HEAL_SECONDS, SOURCE, STACK, WEB
from tests.explore.witness import Witness
from tests.explore.world import CRASHED, KILLED, NODES, REPORT_SECONDS
from tests.support.exemptions import exempt

MID_FLIGHT_SECONDS = 4
"""By then, a migration is running, or one replica is replaced and the next is starting."""

RESTART_SECONDS = 5

QUIET_SECONDS = 9
"""Longer than a restart delay and a start together."""

PATIENCE_SECONDS = 150


class Step(NamedTuple):
    """An operation that starts `delay` seconds after the previous one or, with 0, when the cluster has settled.

    It is written as `crash`, as `+crash` for the usual delay, or as `7+crash`.
    """

    name: str
    delay: int = 0

    def __str__(self):
        return {0: "", MID_FLIGHT_SECONDS: "+"}.get(self.delay, f"{self.delay}+") + self.name

    @classmethod
    def parse(cls, text):
        delay, plus, name = text.rpartition("+")
        if name not in OPERATIONS:
            raise ValueError(f"unknown operation {name!r}: choose from {', '.join(OPERATIONS)}")
        return cls(name, int(delay or MID_FLIGHT_SECONDS) if plus else 0)


class Push(NamedTuple):
    """When a commit was pushed, the stacks that it changed, and whether a service had been changed by hand or stopped.

    `overlays` are the stacks of which it changed only another environment's files. `late` are those that waited for a build,
    and so were deployed after the others. `retried` are the reverted stacks that an empty commit deploys again. `is_group` is
    true with `revert_group: all`.
    """

    at: float
    stacks: tuple[str, ...]
    met_drift: bool
    met_stop: bool
    overlays: tuple[str, ...] = ()
    late: tuple[str, ...] = ()
    retried: tuple[str, ...] = ()
    is_group: bool = False

    def reverted_with(self, stack):
        """Return the stacks that are reverted if this one fails: itself, and those of its group that are deployed with it."""
        if not self.is_group:
            return (stack,)
        return tuple(other for other in self.stacks if (other in self.late) == (stack in self.late))


class Run:
    """Performs steps in a world, remembers what users asked for, and passes events to the checks.

    `commits` maps commit IDs to releases, oldest first, and `applied` does so for the digests that `stackd apply` records.
    `other_files` are the repository's files outside the stack. `violations` has the first violation of each rule.
    """

    def __init__(self, shape, world, checks=(), trace=None, quiet_seconds=QUIET_SECONDS):
        self.shape, self.world = shape, world
        self.steps, self.commands, self.commits, self.violations = [], [], {}, {}
        self.applied, self.other_files = {}, {}
        self.joining_files = {}
        """The neighbour's changes that the next commit or `apply` of `app` takes along."""
        self.drained, self.lost, self.retired = set(), set(), set()
        self.pushes = {}
        self.files = {}
        self.commits_during_outage = set()
        self.manual_builds = []
        self.rejected = {}
        """The release from which a person has rolled each stack back, until its files change or somebody retries it."""
        self.admitted = ""
        """The newest commit that has met an approval or an open window."""
        self.journal = Journal()
        self.witness = Witness(self)
        self.has_drift = False
        self.is_worker_stopped = False
        self.is_paused = False
        self.is_stopped = False
        self.is_settled = False
        self.restores = []
        """The time of each restore of the cluster, and that of the state which it restored."""
        self._pushed_files = {}
        self._trace = trace
        self._quiet_seconds = quiet_seconds
        self._waiting = []
        self._dashboard = None
        self._busy_until = 0
        self._quiet = (None, 0)
        if shape.releases_database:
            checks = [check for check in checks if check.knows_database_releases]
        self._checks = [check(self) for check in checks if check.applies_to(shape)]

    # What is true now

    @property
    def release(self):
        return next(reversed(self.commits.values()))

    @property
    def newest_commit(self):
        return next(reversed(self.commits))

    @property
    def builds(self):
        """Return every build that a user has asked for."""
        releases = self.commits.values()
        partners = [release.partner for release in releases if release.partner]
        return [*(release.build for release in releases), *partners, *self.manual_builds]

    @property
    def away(self):
        return self.drained | self.lost | self.retired

    @property
    def is_scaled_by_hand(self):
        return self.has_drift and self.world.replicas_of(WEB) != self.release.replicas

    def _is_reverted(self, stack):
        """Return True if a stack's newest build has failed, and a working one has replaced it without a person's rollback."""
        build = self.release.build_of(stack)
        has_started = any((process.stack, process.build) == (stack, build) for process in self.world.processes())
        running = {process.build for process in self.witness.running(stack)}
        return has_started and bool(running) and build not in running and stack not in self.rejected

    def next_number(self):
        return max(build.number for build in self.builds) + 1

    def release_of(self, revision):
        return self.applied.get(revision.commit) or self.commits.get(revision.commit)

    def group_of(self, stack):
        """Return the stacks that share the fate of this one's last change, or of those still waiting then."""
        started = {process.build for process in self.world.processes() if process.stack == stack}
        group = set()
        for commit, push in reversed(self.pushes.items()):
            if stack not in push.stacks:
                continue
            if group and self.commits[commit].build_of(stack) in started:
                break
            group.update(push.reverted_with(stack))
        return group

    def has_done(self, *names, until):
        """Return True if one of these operations has begun, and no mark or operation in `until` has followed."""
        return not self.journal.names(until).isdisjoint(names)

    def _has_recovered(self):
        if self.away or self.is_paused or self.is_worker_stopped or self.world.is_deploying():
            return False
        return all(self.witness.works_as(self.release, stack) for stack in self.shape.stacks)

    def is_doing(self, *names):
        return self.steps[-1].name in names

    def running(self, role, stack=STACK):
        return [one for one in self.world.processes() if one.exit_code is None and (one.stack, one.role) == (stack, role)]

    def serving(self, role="web"):
        return [one for one in self.running(role) if one.healthy_at <= self.world.now()]

    def placeable(self, replicas):
        """Return how many of `replicas` have a node with room, and with their data."""
        shape = self.shape
        if shape.has_data:
            homes = {one.slot: one.node for one in self.world.processes()}
            running = (one.slot for one in self.running("web"))  # scaling down keeps these, whatever their numbers
            slots = list(dict.fromkeys((*running, *(f"{WEB}.{slot + 1}" for slot in range(replicas)))))
            replicas -= sum(homes.get(slot) in self.away for slot in slots[:replicas])
        if shape.one_per_node or shape.is_global or shape.fills_node:
            return min(replicas, len(NODES) - len(self.away))
        return replicas

    def awaits_data(self):
        """Return True if a replica's data is on a node that is away, or only a person or the backup target can provide it."""
        if self.shape.has_rows and (self.world.is_data_in_doubt() or self._has_moved_away()):
            return True
        homes = {one.slot: one.node for one in self.world.processes() if (one.stack, one.role) == (STACK, "web")}
        return self.shape.has_data and not self.away.isdisjoint(homes.values())

    def _has_moved_away(self):
        """Return True if the destination of a finished move has left before the database started there."""
        has_moved = any(one.arguments[:2] == ("volume", "move") and one.exit_code == 0 for one in self.commands)
        return has_moved and not self.running("web") and self.world.written in map(self.world.rows_on, self.away)

    async def history(self, source=SOURCE):
        """Return the deployments that `stackd history` lists, newest first, without those of other stacks alone."""
        listed = await self.world.call(HISTORY, HistoryRequest(source="" if self.shape.is_applied else source))
        return [one for one in listed.items if one.id and (one.source or STACK in one.stacks)]

    async def commit_results(self):
        """Return the state that `sync --wait` would find for each commit. A directory has one only for its present files."""
        requested = {commit: commit for commit in self.commits}
        if self.shape.is_directory:
            requested = {self.newest_commit: ""}
        return {
            commit: (await self.world.call(COMMIT_RESULT, CommitResultRequest(source=SOURCE, commit=name))).state
            for commit, name in requested.items()
        }

    async def dashboard(self):
        """Return the dashboard's data for a settled cluster. All checks share one request."""
        if self._dashboard is None:
            self._dashboard = await self.world.dashboard()
        return self._dashboard

    # Events

    def record(self, commit, release):
        """Remember a commit. A change of a stack's files ends its rollback and its drift."""
        stacks = self.shape.stacks
        if self.commits:
            stacks = tuple(stack for stack in stacks if release.part(stack) != self.release.part(stack))
        late = (STACK,) if self._needs_build(release.build) else ()
        retried = () if stacks else self._retried_stacks()
        self.commits[commit] = release
        self._pushed_files = dict(self.other_files)
        self.pushes[commit] = Push(
            self.world.now(),
            stacks,
            self.has_drift,
            self.is_stopped,
            late=late,
            retried=retried,
            is_group=self.shape.reverts_together,
        )
        for stack in stacks:
            self.rejected.pop(stack, None)
        if STACK in stacks:
            self.has_drift = False

    def _retried_stacks(self):
        """Return the reverted stacks of the last commit, if the next one is empty."""
        if self.other_files != self._pushed_files:
            return ()
        last = self.pushes[self.newest_commit]
        return tuple(filter(self._is_reverted, (*last.stacks, *last.retried)))

    def _needs_build(self, build):
        """Return True if the source has no image of a build yet. After staging, the image comes with the commit."""
        if not self.shape.is_built or self.shape.has_staging:
            return False
        return build.kind == "unbuildable" or all(release.build != build for release in self.commits.values())

    def log(self, *words):
        if self._trace:
            serving = " ".join(sorted(f"v{one.build.number}" for one in self.serving()))
            self._trace(f"{self.world.now():6.1f} [{serving:11}] {' '.join(map(str, words))}")

    def keep_checks(self, kind):
        self._checks = [one for one in self._checks if isinstance(one, kind)]

    def notify(self, event, *details):
        if details:
            self.log(event, *details)
        for check in self._checks:
            getattr(check, event)(*details)

    async def announce_deployment(self):
        for check in self._checks:
            await check.deploying()

    async def stackd(self, *arguments, deploys_to=""):
        """Start a command. If it creates a revision of the source `deploys_to`, its exit code is about that revision."""
        known = {one.id for one in await self.history(deploys_to)} if deploys_to else ()
        started_at = self.world.now()
        command = await self.world.start(*arguments)
        command.started_at = started_at
        if deploys_to:
            command.revision = next((one.id for one in reversed(await self.history(deploys_to)) if one.id not in known), "")
        self.commands.append(command)
        self._waiting.append(command)
        return command

    # Time

    def expect_effects_within(self, seconds):
        self._busy_until = max(self._busy_until, self.world.now() + seconds)

    async def wait(self, seconds):
        for _ in range(seconds):
            await asyncio.sleep(1)
            for command in [one for one in self._waiting if one.exit_code is not None]:
                self._waiting.remove(command)
                self.log(command, "exits with", command.exit_code, *command.output.splitlines()[-4:] * bool(command.exit_code))
                for check in self._checks:
                    await check.command_ended(command)
            is_deploying = self._waiting or (self.world.is_deploying() and not self.is_stopped)
            is_busy = self.running("migrate") or (is_deploying and not self.is_paused) or not self.world.processes()
            serving, (before, quiet) = [one for one in self.serving() if "crash" not in one.build.kind], self._quiet
            self._quiet = (serving, 0 if is_busy or serving != before else quiet + 1)

    def _is_loading(self):
        """Return True if a good replica has started, and is about to serve."""
        waits = (process.healthy_at - self.world.now() for process in self.running("web") if process.build.is_good)
        return any(0 < seconds < PATIENCE_SECONDS for seconds in waits)

    def _watched_until(self):
        """Return the end of the monitor periods of restarted tasks. Each crash doubles the period, up to a minute more."""
        crashes = Counter()
        until = 0
        for process in self.world.processes():
            count = crashes[process.slot, process.build]
            if process.exit_code == KILLED:
                crashes[process.slot, process.build] += 1
            elif count and process.exit_code is None and process.build.is_good and process.healthy_at <= self.world.now():
                period = min(self.shape.monitor * 2**count, self.shape.monitor + 60)
                if self.has_done("unmount", "lose-disk", until=()):  # rejected tasks count too, and have no process
                    period = self.shape.monitor + 60
                if any(command.exit_code for command in self.commands):  # a failed update needs a minute to recover
                    period = max(period, 60)
                until = max(until, process.healthy_at + period + REPORT_SECONDS)
        if self.shape.monitor + REPORT_SECONDS > QUIET_SECONDS:  # a moved task is still monitored after the quiet time
            starts = (process.healthy_at for process in self.serving() if process.build.is_good)
            until = max(until, max(starts, default=0) + self.shape.monitor + REPORT_SECONDS)
        return until

    def _restarts_end_at(self):
        """Return when each good program that was killed will run again. Each crash doubles the delay."""
        crashes = Counter()
        due = {}
        for process in self.world.processes():
            due.pop(process.slot, None)
            if process.exit_code == KILLED and process.build.is_good:
                delay = min(RESTART_SECONDS * 2 ** crashes[process.slot], 60)
                due[process.slot] = process.ended_at + delay + REPORT_SECONDS
                crashes[process.slot] += 1
        return max(due.values(), default=0)

    def _crash_loops_end_at(self):
        """Return when each good program that has crashed twice will have run twice as long as it did then.

        Before that, nobody can tell whether it keeps crashing.
        """
        run_times = defaultdict(list)
        until = 0
        for process in self.world.processes():
            earlier = run_times[process.slot, process.build]
            is_serving = process.exit_code is None and process.healthy_at <= self.world.now()
            if process.exit_code in (KILLED, CRASHED):
                # Without a health check, a service's first task counts as running before it listens.
                running_at = process.healthy_at if self.shape.has_check else min(process.started_at, process.healthy_at)
                earlier.append(max(self._noticed_end(process) - running_at, 0))
            elif len(earlier) >= 2 and is_serving and process.build.is_good:
                proof_seconds = 2 * max(earlier[-2:])
                if self.shape.task_history in (1, 2):  # the user has chosen to delete the records of both run times
                    proof_seconds = 60
                until = max(until, process.healthy_at + proof_seconds + REPORT_SECONDS)
        return until

    def _noticed_end(self, process):
        """Return when the cluster learned that a process had ended. A restored state may still list it as running."""
        forgetting = (at for at, saved_at in self.restores if process.started_at <= saved_at < process.ended_at <= at)
        return exempt(
            max(forgetting, default=process.ended_at),
            "a task that has ended since the backup counts as having run until the restore",
            "specification/problems.md",
        )

    async def settle(self, quiet_seconds=None):
        """Wait until nothing is in progress and the same replicas have served for a while, and then run the checks."""
        if self.is_settled:
            return
        quiet_seconds = quiet_seconds or self._quiet_seconds
        while self.world.now() < self._busy_until + PATIENCE_SECONDS + 4 * self.shape.delay:
            self._busy_until = max(self._busy_until, self._crash_loops_end_at())
            is_quiet = self._quiet[1] >= quiet_seconds and not self._is_loading()
            if is_quiet and self.world.now() >= max(self._busy_until, self._watched_until(), self._restarts_end_at()):
                break
            await self.wait(1)
        self.is_settled = True
        self._dashboard = None
        for one in reversed(await self.history("") if self._trace else ()):
            self.log("history:", one.source, *(self.release_of(one) or ())[:1], one.result, one.message)
        for check in self._checks:
            await check.settled()
        self.journal.add(*SETTLED)
        if self._has_recovered():
            self.journal.add(*RECOVERED)
            self.notify("recovered")

    # Steps

    async def begin(self):
        await self._act(Step("install"), install)
        for name in self.shape.prelude:
            await self.settle()
            await self.perform(Step(name))
        self.expect_effects_within(self.shape.promotion_seconds * (self.shape.has_staging and not self.shape.gate))
        await self.settle()
        assert [one.build for one in self.serving()] == [self.release.build] * self.shape.replicas, self.commands

    async def perform(self, step):
        """Perform a step at once. Raises NotApplicable if it makes no sense now."""
        operation = OPERATIONS[step.name]
        if not operation.is_possible(self):
            raise NotApplicable(step.name)
        await self._act(step, operation.perform)

    async def _act(self, step, perform):
        self.steps.append(step)
        self.journal.add(step.name)
        self.notify("step_began", step)
        self.is_settled = False
        await perform(self)
        self._quiet = (None, 0)
        self.expect_effects_within(HEAL_SECONDS + 15 if self.shape.heals else 0)

    async def finish(self):
        """Let the cluster settle, and deploy a corrected file unless the last step did."""
        await self.settle()
        if self.shape.has_probes and self.world.blocked:
            await self.perform(Step("open-paths"))
            await self.settle()
        if self.is_stopped:
            await self.perform(Step("start"))
            await self.settle()
        if self.steps[-1].name not in ("good", "new-port", "both-good") or self.shape.gate:
            await self._act(Step("correct"), correct)
            await self.settle(quiet_seconds=2)

    async def play(self, steps):
        for step in steps:
            await (self.wait(step.delay) if step.delay else self.settle())
            await self.perform(step)
        await self.settle()
