"""Follows sources: look, decide, propose, report; again when something has changed or somebody asks.

A runner holds no state that matters. What the source owns is asked of the cluster each time, and a proposal that changes
nothing is a no-op there, so a restart or a new leader begins with a full look. Each error is reported once, not at every
look, and so is its end.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from typing import NamedTuple, Protocol, assert_never

from stackd.base.errors import Forbidden, NotFound, Problem, Refused, SpecErrors, StackdError, Unavailable
from stackd.base.ids import RevisionId
from stackd.base.time import SECOND, Clock, Instant
from stackd.engine.admit.inputs import Applied, Rejected, Reply, ReportSource, Violation
from stackd.engine.admit.sources import PATIENCE, WAITING
from stackd.engine.state.values import Outlets, PassedCommit, Wait
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sync import SyncDecision, decide, hidden_stacks

_log = logging.getLogger(__name__)

MAX_WARNINGS = 10
"""As many as a person reads; they are kept with the source's status."""

SHORTEST_PAUSE_SECONDS = 1.0
"""Between two looks of which the second is for a window that opens."""

_NO_FAULT_OF_THE_COMMIT = ("source.suspended", "source.not_found")
"""Refusals that say nothing of it."""

COMMIT_DIGITS = 12
"""As much of a commit's id as people are shown."""


class Origin(Protocol):
    """Where snapshots come from."""

    async def snapshot(self) -> SourceSnapshot:
        """The source as it is now; raises StackdError if it can't be reached or read."""
        ...

    async def changed(self) -> None:
        """Returns when it is time to look again. A wake-up for nothing is allowed, a missed change isn't for long."""
        ...

    async def close(self) -> None: ...


class Deployed(NamedTuple):
    """What has come of a snapshot, and what of it isn't deployed yet."""

    reply: Reply
    waits: tuple[Wait, ...] = ()


class Deployer(Protocol):
    """What a runner needs of the cluster."""

    def owned_stacks(self, source: str) -> Mapping[str, str]:
        """The stacks that the source owns at present, and the file in it that each came from."""
        ...

    def has_moved(self, source: str) -> bool:
        """Whether the stacks that the source owns came from another place, and nobody has approved that they go."""
        ...

    async def deploy(
        self, source: str, snapshot: SourceSnapshot, prune: tuple[str, ...], now: Instant, *, adopt: bool = False
    ) -> Deployed:
        """Flip to the snapshot and remove the stacks in `prune`, but for what has to wait, or change nothing. `adopt`: stacks
        of others are taken over. Raises StackdError if it can't be asked for now."""
        ...

    def last_seen(self, source: str) -> str:
        """The label of the last snapshot that was reported, "" for none."""
        ...

    async def report(self, report: ReportSource) -> None: ...


class SourceRunner:
    """Runs one source. `run` and `sync_now` may overlap; looks are made one after the other."""

    def __init__(self, name: str, origin: Origin, deployer: Deployer, clock: Clock) -> None:
        self.name = name
        self.looked_at = Instant(0)
        """When the last look was over, whatever it came to. Most find nothing new, and that isn't stored anywhere."""
        self._clock = clock
        self._origin = origin
        self._deployer = deployer
        self._turn = asyncio.Lock()
        self._asked: set[asyncio.Task[StackdError | None]] = set()
        self._seen = ""
        self._warnings: tuple[str, ...] = ()
        self._commit = ""
        self._deployed = ""
        self._waits: tuple[Wait, ...] = ()
        self._outlets: Outlets | None = None
        self._overtaken: tuple[PassedCommit, ...] = ()
        self._waiting = ""
        """The label of a snapshot that waits as a whole."""
        self._revision = RevisionId("")
        self._reported: ReportSource | None = None

    async def run(self) -> None:
        """Follow the source until cancelled. Afterwards nobody looks at it any more: the next runner has it to itself."""
        try:
            while True:
                await self._look()
                await self._until_news()
        finally:
            for look in self._asked:
                look.cancel()
            await asyncio.gather(*self._asked, return_exceptions=True)
            await self._origin.close()

    async def _until_news(self) -> None:
        """Return when it is time to look again: something may have changed, or a window opens."""
        opens = self._next_opening()
        is_to_come = opens is not None and opens > self.looked_at  # else it is tried at the usual interval, whatever failed
        seconds = max(SHORTEST_PAUSE_SECONDS, (opens - self._clock.now()) / SECOND) if opens and is_to_come else None
        try:
            async with asyncio.timeout(seconds):
                await self._origin.changed()
        except TimeoutError:
            pass

    def _next_opening(self) -> Instant | None:
        return min((wait.until for wait in self._waits if wait.until), default=None)

    async def sync_now(self, *, approve_prune: bool = False, adopt: bool = False, insist: bool = True) -> None:
        """Look at once, and with `insist` propose even what was proposed before: that takes back what was changed by hand.
        Raises the error that is also reported, or Unavailable if the source is no longer followed as it was."""
        look = asyncio.ensure_future(self._look(insist=insist, approve_prune=approve_prune, adopt=adopt))
        self._asked.add(look)
        try:
            await asyncio.wait((look,))
        finally:
            look.cancel()
            self._asked.discard(look)
        if look.cancelled():
            raise Unavailable("source.changing", f"source {self.name} has just been changed", hint="try again")
        if (error := look.result()) is not None:
            raise error

    async def _look(self, *, insist: bool = False, approve_prune: bool = False, adopt: bool = False) -> StackdError | None:
        async with self._turn:
            decision, error, snapshot = SyncDecision(deploy=False), None, None
            try:
                snapshot = await self._origin.snapshot()
                self._seen = snapshot.label
                self._warnings = tuple(_said(warning) for warning in snapshot.warnings[:MAX_WARNINGS])
                self._commit = snapshot.label[:COMMIT_DIGITS] if snapshot.author else ""
                decision = await self._propose(snapshot, insist=insist, approve_prune=approve_prune, adopt=adopt)
            except StackdError as exc:
                error = exc
            except Exception as exc:  # contained: a fault in one source must stop neither the others nor the daemon
                _log.exception("source %s: reading it failed", self.name)
                error = StackdError("source.failed", f"reading the source failed: {exc!r}")
            passed = await self._passed(snapshot, error) if snapshot is not None else ()
            self.looked_at = self._clock.now()
            await self._report(decision, error, passed)
            return error

    async def _passed(self, snapshot: SourceSnapshot, error: StackdError | None) -> tuple[PassedCommit, ...]:
        """The commits of which nothing comes: those that came together with this one, and itself if it was refused."""
        if snapshot.overtaken is None:
            return ()
        known = self._deployer.last_seen(self.name)
        if known != snapshot.label:
            try:
                self._overtaken = await snapshot.overtaken(known) if known else ()
            except StackdError as exc:  # it is good to know, and no more
                _log.info("source %s: nobody knows which commits came together: %s", self.name, exc)
        is_refused = isinstance(error, SpecErrors | Refused) and error.code not in _NO_FAULT_OF_THE_COMMIT
        if not is_refused and snapshot.label != self._waiting:
            return self._overtaken
        why = _sentence(error, "") if error is not None and is_refused else ""
        return (
            *self._overtaken,
            PassedCommit(commit=snapshot.label, author=snapshot.author, subject=snapshot.subject, error=why),
        )

    async def _propose(self, snapshot: SourceSnapshot, *, insist: bool, approve_prune: bool, adopt: bool) -> SyncDecision:
        if snapshot.problems:
            if self._waits:  # nothing of it will be deployed
                self._waits, self._deployed = (), ""
            raise SpecErrors(snapshot.problems)
        self._outlets = snapshot.settings.outlets({stack.spec.name: stack.file for stack in snapshot.stacks})
        owned = self._deployer.owned_stacks(self.name)
        if not approve_prune and (hidden := hidden_stacks(owned, snapshot)):
            raise SpecErrors(hidden)
        decision = decide(owned, snapshot, approve_prune=approve_prune, has_moved=self._deployer.has_moved(self.name))
        now, opens = self._clock.now(), self._next_opening()
        if opens is not None and opens <= now:
            self._waits, self._deployed = (), ""
        left = {wait.stack for wait in self._waits}
        news = snapshot.label != self._deployed or not {*decision.prune, *(snapshot.stack_names() - owned.keys())} <= left
        if decision.deploy and (insist or news):
            reply, self._waits = await self._deployer.deploy(self.name, snapshot, decision.prune, now, adopt=adopt)
            is_waiting = isinstance(reply, Rejected) and reply.code in PATIENCE
            self._waiting = snapshot.label if is_waiting and self._waits else ""
            if isinstance(reply, Rejected) and is_waiting:
                if reply.code != WAITING:
                    return SyncDecision(deploy=False)  # asked for again at each look, until somebody lets it go ahead
                self._deployed = snapshot.label  # asked for again once a window opens
                return decision
            self._accept(reply, snapshot)
        self._deployed = snapshot.label
        return decision

    def _accept(self, reply: Reply, snapshot: SourceSnapshot) -> None:
        match reply:
            case Rejected(violations=violations) if violations:
                raise Forbidden(_found(violation, snapshot) for violation in violations)
            case Rejected(code=code, message=message, hint=hint):
                raise Refused(code, message, hint=hint or None)
            case Applied(revision=revision):
                self._revision = revision or self._revision
            case other:
                assert_never(other)

    async def _report(self, decision: SyncDecision, error: StackdError | None, passed: tuple[PassedCommit, ...]) -> None:
        """Tell the cluster what this look has come to, unless it was told just that before."""
        report = ReportSource(
            name=self.name,
            seen=self._seen,
            revision=self._revision,
            error=_sentence(error, self._commit) if error else "",
            error_code=error.code if error else "",
            held_prune=decision.held,
            warnings=self._warnings,
            waits=self._waits,
            outlets=self._outlets,
            passed=passed,
        )
        if report == self._reported:
            return
        self._log(decision, error)
        try:
            await self._deployer.report(report)
        except StackdError as exc:
            _log.info("source %s: not reported now, but at the next look: %s", self.name, exc)
            return
        self._reported = report

    def _log(self, decision: SyncDecision, error: StackdError | None) -> None:
        if isinstance(error, SpecErrors):
            for problem in error.problems:
                where = f"{problem.position}: " if problem.position else ""
                _log.warning("source %s: %serror[%s]: %s", self.name, where, problem.code, problem.message)
        elif error is not None:
            _log.warning("source %s: %s", self.name, error)
        elif self._reported is not None and self._reported.error:
            _log.info("source %s: usable again", self.name)
        known = self._reported.warnings if self._reported is not None else ()
        for warning in (one for one in self._warnings if one not in known):
            _log.warning("source %s: %s", self.name, warning)
        if decision.held:
            _log.warning("source %s: not removing %s: %s", self.name, ", ".join(decision.held), decision.reason)


class Sources:
    """All sources that this manager follows. They may change while it does."""

    def __init__(self, runners: Iterable[SourceRunner] = ()) -> None:
        self._runners = {runner.name: runner for runner in runners}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._group: asyncio.TaskGroup | None = None
        self._stopping = asyncio.Event()

    async def run(self) -> None:
        """Follow them all, until cancelled or stopped."""
        async with asyncio.TaskGroup() as self._group:
            for runner in self._runners.values():
                self._start(runner)
            await self._stopping.wait()
            await self._end(*self._tasks)

    def follow(self, runner: SourceRunner) -> None:
        """Also follow this one, whose name no other has."""
        self._runners[runner.name] = runner
        self._start(runner)

    async def drop(self, name: str) -> None:
        """Don't follow this one any more; returns once it isn't being looked at."""
        self._runners.pop(name, None)
        await self._end(name)

    def last_looks(self) -> dict[str, Instant]:
        """When each was last looked at."""
        return {name: runner.looked_at for name, runner in self._runners.items() if runner.looked_at}

    async def sync_now(self, source: str, *, approve_prune: bool, adopt: bool = False, insist: bool = True) -> None:
        """Look at `source` ("" is all) and propose what it says. Raises NotFound, or the source's own error: of several the
        first, once all were looked at."""
        if source and source not in self._runners:
            raise NotFound("source.not_found", f'there is no source "{source}"', hint="`stackd source ls` lists them")
        errors: list[StackdError] = []
        for runner in [self._runners[source]] if source else list(self._runners.values()):
            try:
                await runner.sync_now(approve_prune=approve_prune, adopt=adopt, insist=insist)
            except StackdError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    async def stop(self) -> None:
        """Follow no source any more; returns once none is being looked at."""
        self._stopping.set()
        await self._end(*self._tasks)

    def _start(self, runner: SourceRunner) -> None:
        if self._group is not None and not self._stopping.is_set():
            self._tasks[runner.name] = self._group.create_task(runner.run(), name=f"source {runner.name}")

    async def _end(self, *names: str) -> None:
        tasks = [task for name in names if (task := self._tasks.pop(name, None)) is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def _found(violation: Violation, snapshot: SourceSnapshot) -> Problem:
    """The violation with its place in the source."""
    places = {stack.spec.name: stack.sources for stack in snapshot.stacks}
    return Problem(violation.code, violation.message, places[violation.stack].position(violation.key), violation.hint)


def _said(problem: Problem) -> str:
    place = problem.position if problem.position is not None and problem.position.file not in problem.message else None
    where = f"{place}: " if place else ""
    return f"{where}{problem.message}{f' ({problem.hint})' if problem.hint else ''}"


def _sentence(error: StackdError, commit: str) -> str:
    where = f"{error.position}: " if error.position else ""
    hint = f" ({error.hint})" if error.hint else ""
    text = f"{where}{error.message}{hint}"
    return f"{text} (commit {commit})" if isinstance(error, SpecErrors) and commit and commit not in text else text
