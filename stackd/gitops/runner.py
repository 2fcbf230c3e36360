"""The GitOps sync loop of one git repository or directory (a "source"): read its stack files, deploy and prune stacks, and
report the status, on every change or request.

The loop keeps no essential state. It asks the cluster on each poll which stacks came from the source, and deploying an
unchanged stack is a no-op, so a restart or a new leader simply starts with a full poll. An error is reported once when it
appears and once when it clears, not on every poll.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection, Iterable, Mapping, Sequence, Set
from dataclasses import replace
from typing import NamedTuple, Protocol, assert_never

from stackd.base.errors import Forbidden, NotFound, Problem, Refused, SpecErrors, StackdError, Unavailable
from stackd.base.ids import RevisionId
from stackd.base.masking import Mask
from stackd.base.time import SECOND, Clock, Instant
from stackd.engine.admit.commands.sources import DEFERRAL_CODES, UNAPPROVED, WAITING
from stackd.engine.admit.inputs import Applied, Rejected, Reply, ReportSource, Violation
from stackd.engine.admit.precondition import Precondition, StalePlan
from stackd.engine.state.builds import Build
from stackd.engine.state.values import NotificationSettings, SkippedCommit, SkippedFile, Wait, WaitReason
from stackd.gitops.broken_stacks import skipped_error, without_stacks
from stackd.gitops.snapshot import BrokenStack, SourceSnapshot
from stackd.gitops.status_text import format_error, skipped_files, warnings_of
from stackd.gitops.sync import SyncDecision, decide, hidden_stacks, move_warning

_log = logging.getLogger(__name__)

MIN_POLL_DELAY_SECONDS = 1.0
"""Minimum time to sleep when the next poll of a repository is timed for the start of a deploy window (a period in which deploys
are allowed).
"""

IMAGE_POLL_SECONDS = 5.0
"""Maximum time between polls while a commit waits for an image."""

_NON_COMMIT_ERRORS = ("source.suspended", "source.not_found", "source.changing")
"""Error codes for a deploy that was rejected because the git source is suspended or was removed, so that the commit is not
reported as faulty.
"""

COMMIT_DIGITS = 12
"""Length of an abbreviated commit ID."""


class SnapshotProvider(Protocol):
    """Reads the current stack files of a GitOps source, which is a git repository or a directory."""

    async def snapshot(self) -> SourceSnapshot:
        """Return the stacks that the git repository or directory now defines. Raises StackdError if it is unreachable or
        unreadable.
        """
        ...

    async def changed(self) -> None:
        """Wait until the git repository or directory should be polled again. Spurious wake-ups are allowed, but a change must
        not be missed for long.
        """
        ...

    async def close(self) -> None: ...


class DeployResult(NamedTuple):
    """The cluster's reply to a GitOps deploy. `waits` lists the stack changes that were postponed, for example until they are
    approved. `held` has the stacks that a rollback keeps as they are.
    """

    reply: Reply
    waits: tuple[Wait, ...] = ()
    held: tuple[str, ...] = ()


class MountedFiles(Protocol):
    """The files of a watched directory that tasks mount directly."""

    async def scan(self, snapshot: SourceSnapshot) -> None:
        """Notice the replaced files. Called before a deployment, whose new tasks get them anyway."""

    async def refresh(self, snapshot: SourceSnapshot, now: Instant) -> Sequence[Problem]:
        """Restart the services that still have a replaced file, and return a warning for each that must wait."""


class Deployer(Protocol):
    """The cluster operations that the GitOps sync loop needs."""

    def owned_stacks(self, source: str) -> Mapping[str, str]:
        """Return the stacks that the GitOps source currently manages, mapped to their stack files."""
        ...

    def has_moved(self, source: str) -> bool:
        """Return True if the GitOps source was pointed at another repository, ref or directory after its stacks were deployed,
        and no user has yet approved removing the stacks that are missing there.
        """
        ...

    async def moved_stacks(self, source: str, snapshot: SourceSnapshot, missing: Set[str]) -> Mapping[str, str]:
        """Return the other source to which the commit gives a stack, for those of the `missing` ones that have one."""
        ...

    async def with_images(self, source: str, snapshot: SourceSnapshot) -> SourceSnapshot:
        """Record the builds that a commit needs, and return it with the images that exist. Raises StackdError."""
        ...

    async def deploy(
        self,
        source: str,
        snapshot: SourceSnapshot,
        prune: tuple[str, ...],
        now: Instant,
        *,
        adopt: bool = False,
        abandoned: Collection[str] = (),
        precondition: Precondition | None = None,
    ) -> DeployResult:
        """Atomically deploy the stacks in `snapshot` and remove those in `prune`, except for changes that must wait for
        approval or for an allowed time of day.

        With `adopt`, `source` takes over stacks that were deployed by hand or from another repository. The volumes
        in `abandoned` may be replaced with empty ones. Raises StackdError if the request cannot be submitted now.
        """
        ...

    async def repair(self, source: str, precondition: Precondition | None = None) -> None:
        """Undo the manual changes to the source's stacks while its newest commit waits. Raises StackdError."""
        ...

    async def refused_stacks(
        self, source: str, snapshot: SourceSnapshot, prune: tuple[str, ...], *, adopt: bool = False
    ) -> Mapping[str, Problem]:
        """Return the reason for each stack in `snapshot` that would make `deploy` fail. Nothing is changed."""
        ...

    def last_seen(self, source: str) -> str:
        """Return the commit ID or directory digest in the GitOps source's last status report, or "" if there is none."""
        ...

    async def report(self, report: ReportSource) -> None: ...


async def select_stacks(
    source: str,
    snapshot: SourceSnapshot,
    deployer: Deployer,
    *,
    approve_prune: bool = False,
    adopt: bool = False,
    settled: tuple[BrokenStack, ...] | None = None,
) -> tuple[SyncDecision, SourceSnapshot]:
    """Decide what to deploy and remove for `snapshot`, and return it without the stacks to skip. Both deployments and `stackd
    plan` use this. If the commit is deployed already, `settled` has the stacks that were skipped then. Raises SpecErrors.
    """
    snapshot = await deployer.with_images(source, snapshot)
    owned = deployer.owned_stacks(source)
    missing = owned.keys() - snapshot.stack_names() - snapshot.kept_stacks(owned)
    if missing and (moved := await deployer.moved_stacks(source, snapshot, missing)):
        owned = {name: file for name, file in owned.items() if name not in moved}
        snapshot = replace(snapshot, warnings=(*map(move_warning, moved, moved.values()), *snapshot.warnings))
    if not approve_prune and (hidden := hidden_stacks(owned, snapshot)):
        if not snapshot.settings.skips_errors:
            raise SpecErrors(hidden.values())
        snapshot = without_stacks(snapshot, hidden, owned)
    decision = decide(owned, snapshot, approve_prune=approve_prune, has_moved=deployer.has_moved(source))
    if snapshot.settings.skips_errors and decision.deploy and snapshot.broken != settled:
        refused = await deployer.refused_stacks(source, snapshot, decision.prune, adopt=adopt)
        snapshot = without_stacks(snapshot, refused, owned)
        decision = replace(decision, deploy=bool(snapshot.stacks or decision.prune))
    if snapshot.cluster_file is not None:
        decision = replace(decision, deploy=True)
    return decision, replace(snapshot, accepts_losses=True) if approve_prune else snapshot


class SourceRunner:
    """Keeps the cluster in sync with one git repository or directory. `run` and `sync_now` may overlap; their polls are
    serialized.
    """

    def __init__(
        self, name: str, provider: SnapshotProvider, deployer: Deployer, clock: Clock, mounted: MountedFiles | None = None
    ) -> None:
        self.name = name
        self._mounted = mounted
        self.snapshot: SourceSnapshot | None = None
        self.polled_at = Instant(0)
        """The time at which the last poll of the repository or directory ended, whatever its result. It is kept in memory
        because most polls find no change and write nothing to the cluster state.
        """
        self._clock = clock
        self._provider = provider
        self._deployer = deployer
        self._poll_lock = asyncio.Lock()
        self._requested_polls: set[asyncio.Task[StackdError | None]] = set()
        self._seen = ""
        self._warnings: tuple[str, ...] = ()
        self._commit = ""
        self._deployed = ""
        self._gate_state: object = None
        self._builds: tuple[Build, ...] = ()
        self._woken = asyncio.Event()
        self._held: tuple[str, ...] = ()
        self._waits: tuple[Wait, ...] = ()
        self._notification_targets: NotificationSettings | None = None
        self._skipped_commits: tuple[SkippedCommit, ...] = ()
        self._waiting = ""
        """The commit ID (or directory digest) of which nothing has been deployed yet, because all its changes wait for approval
        or for an allowed time of day.
        """
        self._granted: tuple[bool, bool, bool, Collection[str]] = (False, False, False, ())
        """The options of `sync_now`, which still apply when the image that their commit waits for arrives."""
        self._revision = RevisionId("")
        self._reported: ReportSource | None = None
        self._skipped: tuple[SkippedFile, ...] = ()
        self._broken: tuple[BrokenStack, ...] = ()
        """With `on_error: skip-stack`, the stacks that the last deployment left out."""

    async def run(self) -> None:
        """Poll the git repository or directory and deploy its stacks, until cancelled. No poll is left running on return, so a
        loop that replaces this one can safely use the same git mirror.
        """
        try:
            while True:
                await self._poll()
                await self._wait_for_next_poll()
        finally:
            for poll in self._requested_polls:
                poll.cancel()
            await asyncio.gather(*self._requested_polls, return_exceptions=True)
            await self._provider.close()

    async def _wait_for_next_poll(self) -> None:
        """Wait until the git repository or directory may have changed, or until the time at which a postponed change may be
        deployed.
        """
        opens = self._next_opening()
        is_upcoming = opens is not None and opens > self.polled_at  # otherwise retry at the usual interval, whatever failed
        seconds = max(MIN_POLL_DELAY_SECONDS, (opens - self._clock.now()) / SECOND) if opens and is_upcoming else None
        changed = asyncio.ensure_future(self._provider.changed())
        woken = asyncio.ensure_future(self._woken.wait())
        try:
            timeout = IMAGE_POLL_SECONDS if self._awaits_image() else seconds
            done, _ = await asyncio.wait((changed, woken), timeout=timeout, return_when=asyncio.FIRST_COMPLETED)
            for task in done:
                task.result()
        finally:
            changed.cancel()
            woken.cancel()
            await asyncio.gather(changed, woken, return_exceptions=True)

    def wake(self) -> None:
        """Poll again at once, because a build has ended or was asked for."""
        self._woken.set()

    def _awaits_image(self) -> bool:
        return any(wait.reason is WaitReason.IMAGE for wait in self._waits)

    def _next_opening(self) -> Instant | None:
        return min((wait.until for wait in self._waits if wait.until), default=None)

    async def sync_now(
        self,
        *,
        approve_prune: bool = False,
        adopt: bool = False,
        takes_volumes: bool = False,
        force: bool = True,
        abandoned: Collection[str] = (),
        precondition: Precondition | None = None,
    ) -> None:
        """Read the git repository or directory and deploy its stacks now. With `force`, deploy even if the files are unchanged,
        which reverts manual changes.

        Raises the error that is also reported in the sync status, or Unavailable if the GitOps source was reconfigured
        meanwhile, or StalePlan if `precondition` doesn't hold.
        """
        poll = asyncio.ensure_future(
            self._poll(
                force=force,
                approve_prune=approve_prune,
                adopt=adopt,
                takes_volumes=takes_volumes,
                abandoned=abandoned,
                precondition=precondition,
            )
        )
        self._requested_polls.add(poll)
        try:
            await asyncio.wait((poll,))
        finally:
            poll.cancel()
            self._requested_polls.discard(poll)
        if poll.cancelled():
            raise Unavailable("source.changing", f"source {self.name} was reconfigured during the sync", hint="try again")
        if (error := poll.result()) is not None:
            raise error

    async def _poll(
        self,
        *,
        force: bool = False,
        approve_prune: bool = False,
        adopt: bool = False,
        takes_volumes: bool = False,
        abandoned: Collection[str] = (),
        precondition: Precondition | None = None,
    ) -> StackdError | None:
        async with self._poll_lock:
            self._woken.clear()
            decision, error, snapshot = SyncDecision(deploy=False), None, None
            try:
                snapshot = await self._provider.snapshot()
                if force and snapshot.without_grace is not None:  # a user asks for the files as they are
                    snapshot = snapshot.without_grace()
                if precondition is not None and precondition.commit != snapshot.label:
                    return StalePlan()
                is_known, self._seen = snapshot.label == self._seen, snapshot.label
                self.snapshot = snapshot
                self._warnings = warnings_of(snapshot)
                self._commit = snapshot.label[:COMMIT_DIGITS] if snapshot.author else ""
                self._skipped = skipped_files(snapshot)
                if any(wait.image for wait in self._waits) and is_known and not (approve_prune or adopt or abandoned):
                    approve_prune, adopt, takes_volumes, abandoned = self._granted
                self._granted = approve_prune, adopt, takes_volumes, abandoned
                if self._mounted is not None:
                    await self._mounted.scan(snapshot)
                decision = await self._propose(
                    replace(snapshot, keeps_drift=not force, takes_volumes=takes_volumes),
                    force=force,
                    approve_prune=approve_prune,
                    adopt=adopt,
                    abandoned=abandoned,
                    precondition=precondition,
                )
                if self._mounted is not None and (stale := await self._mounted.refresh(snapshot, self._clock.now())):
                    self._warnings = warnings_of(replace(snapshot, warnings=(*stale, *snapshot.warnings)))
                error = skipped_error(self._broken) if self._broken else None
            except StalePlan as stale:  # not a fault of the commit, so it isn't reported
                self._granted = (False, False, False, ())
                return stale
            except StackdError as exc:
                error = exc
            except Exception as exc:  # a bug in one source must not stop other sources or the daemon
                _log.exception("source %s: failed to read the source", self.name)
                error = StackdError("source.failed", f"failed to read the source: {exc!r}")
            passed = await self._undeployed_commits(snapshot, error) if snapshot is not None else ()
            self.polled_at = self._clock.now()
            await self._report(decision, error, passed)
            return error

    async def _undeployed_commits(self, snapshot: SourceSnapshot, error: StackdError | None) -> tuple[SkippedCommit, ...]:
        """Return the commits to record as not deployed: those that a newer commit superseded between two polls, and the commit
        of `snapshot` if it was rejected or postponed.
        """
        if snapshot.skipped_commits is None:
            return ()
        known = self._deployer.last_seen(self.name)
        if known != snapshot.label:
            try:
                self._skipped_commits = await snapshot.skipped_commits(known) if known else ()
            except StackdError as exc:  # the list is only informational
                _log.info("source %s: cannot list the commits since the last poll: %s", self.name, exc)
        is_refused = isinstance(error, SpecErrors | Refused) and error.code not in _NON_COMMIT_ERRORS
        if not is_refused and snapshot.label != self._waiting:
            return self._skipped_commits
        why = format_error(error, "") if error is not None and is_refused else ""
        return (
            *self._skipped_commits,
            SkippedCommit(commit=snapshot.label, author=snapshot.author, subject=snapshot.subject, error=why),
        )

    async def _propose(
        self,
        snapshot: SourceSnapshot,
        *,
        force: bool,
        approve_prune: bool,
        adopt: bool,
        abandoned: Collection[str],
        precondition: Precondition | None,
    ) -> SyncDecision:
        if snapshot.problems:
            if self._waits:  # the waiting changes will no longer be deployed
                self._waits, self._deployed = (), ""
            raise SpecErrors(snapshot.problems)
        if not snapshot.label:
            self._waits, self._deployed = (), ""
            return SyncDecision(deploy=False)
        if snapshot.gate_state != self._gate_state and (self._waits or snapshot.gate_state):
            self._deployed = ""
        self._gate_state = snapshot.gate_state
        self._notification_targets = snapshot.settings.notification_targets(snapshot.stack_files)
        owned = self._deployer.owned_stacks(self.name)
        settled = self._broken if snapshot.label == self._deployed and not force else None
        decision, snapshot = await select_stacks(
            self.name, snapshot, self._deployer, approve_prune=approve_prune, adopt=adopt, settled=settled
        )
        if snapshot.builds != self._builds:
            self._builds = snapshot.builds
            self._deployed = ""
        if {one.name for one in self._broken} - {one.name for one in snapshot.broken}:
            self._deployed = ""  # a stack can be deployed now, for example because its external network was created
        self._broken, self._skipped, self._warnings = snapshot.broken, skipped_files(snapshot), warnings_of(snapshot)
        now, opens = self._clock.now(), self._next_opening()
        if opens is not None and opens <= now:
            self._waits, self._deployed = (), ""
        waiting_stacks = {*self._held, *(wait.stack for wait in self._waits)}
        has_changes = (
            snapshot.label != self._deployed
            or not {*decision.prune, *(snapshot.stack_names() - owned.keys())} <= waiting_stacks
        )
        if decision.deploy and (force or has_changes):
            reply, self._waits, self._held = await self._deployer.deploy(
                self.name, snapshot, decision.prune, now, adopt=adopt, abandoned=abandoned, precondition=precondition
            )
            is_waiting = isinstance(reply, Rejected) and reply.code in DEFERRAL_CODES
            self._waiting = snapshot.label if is_waiting and self._waits else ""
            if not (isinstance(reply, Rejected) and is_waiting):
                self._accept(reply, snapshot)
            else:
                if force and reply.code in (UNAPPROVED, WAITING):
                    await self._deployer.repair(self.name, precondition)
                if reply.code != WAITING:
                    return SyncDecision(deploy=False)  # resubmitted on every poll until a user allows it
        self._deployed = "" if self._awaits_image() else snapshot.label  # a window resubmits it when it opens
        return decision

    def _accept(self, reply: Reply, snapshot: SourceSnapshot) -> None:
        mask = Mask.of_variables(snapshot.variables.items())  # a refusal is posted as the commit's status
        match reply:
            case Rejected(violations=violations) if violations:
                raise Forbidden(mask.problem(violation_problem(violation, snapshot)) for violation in violations)
            case Rejected(code=code, message=message, hint=hint):
                raise Refused(code, mask(message), hint=mask(hint) or None)
            case Applied(revision=revision):
                self._revision = revision or self._revision
            case other:
                assert_never(other)

    async def _report(self, decision: SyncDecision, error: StackdError | None, passed: tuple[SkippedCommit, ...]) -> None:
        """Report the GitOps source's sync status to the cluster, unless it equals the last report."""
        report = ReportSource(
            name=self.name,
            seen=self._seen,
            revision=self._revision,
            error=format_error(error, self._commit) if error else "",
            error_code=error.code if error else "",
            held_prune=decision.held,
            warnings=self._warnings,
            waits=self._waits,
            outlets=self._notification_targets,
            passed=passed,
            skipped=self._skipped,
        )
        if report == self._reported:
            return
        self._log(decision, error)
        try:
            await self._deployer.report(report)
        except StackdError as exc:
            _log.info("source %s: failed to report the status, will retry at the next poll: %s", self.name, exc)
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
            _log.info("source %s: recovered", self.name)
        known = self._reported.warnings if self._reported is not None else ()
        for warning in (one for one in self._warnings if one not in known):
            _log.warning("source %s: %s", self.name, warning)
        if decision.held:
            _log.warning("source %s: not pruning %s: %s", self.name, ", ".join(decision.held), decision.reason)


class SourceRunners:
    """The sync loops of all GitOps sources on this manager. Sources can be added and removed while they run."""

    def __init__(self, runners: Iterable[SourceRunner] = ()) -> None:
        self._runners = {runner.name: runner for runner in runners}
        self._tasks: dict[str, asyncio.Task[None]] = {}
        self._group: asyncio.TaskGroup | None = None
        self._stopping = asyncio.Event()

    async def run(self) -> None:
        """Run the sync loops of all GitOps sources until cancelled or stopped."""
        async with asyncio.TaskGroup() as self._group:
            for runner in self._runners.values():
                self._start(runner)
            await self._stopping.wait()
            await self._cancel(*self._tasks)

    def add(self, runner: SourceRunner) -> None:
        """Add and start the sync loop of a GitOps source, whose name must be unique."""
        self._runners[runner.name] = runner
        self._start(runner)

    async def remove(self, name: str) -> None:
        """Stop syncing a GitOps source, and wait until its current poll has ended."""
        self._runners.pop(name, None)
        await self._cancel(name)

    def wake(self, name: str) -> None:
        """Have a source poll again at once, if this manager polls it."""
        if (runner := self._runners.get(name)) is not None:
            runner.wake()

    def last_snapshot(self, name: str) -> SourceSnapshot | None:
        """Return what a source's last successful poll has read, if this manager has polled it."""
        runner = self._runners.get(name)
        return runner.snapshot if runner is not None else None

    def last_polls(self) -> dict[str, Instant]:
        """Return the time at which each GitOps source was last polled, by name."""
        return {name: runner.polled_at for name, runner in self._runners.items() if runner.polled_at}

    async def sync_now(
        self,
        source: str,
        *,
        approve_prune: bool,
        adopt: bool = False,
        takes_volumes: bool = False,
        force: bool = True,
        abandoned: Collection[str] = (),
        precondition: Precondition | None = None,
    ) -> None:
        """Poll the GitOps source named `source` and deploy its stacks now. "" selects all sources.

        Raises NotFound, or the error with which the sync failed. With several sources, the first error is raised after all have
        been polled.
        """
        if source and source not in self._runners:
            raise NotFound("source.not_found", f'source "{source}" not found', hint="run `stackd source ls` to list sources")
        errors: list[StackdError] = []
        for runner in [self._runners[source]] if source else list(self._runners.values()):
            try:
                await runner.sync_now(
                    approve_prune=approve_prune,
                    adopt=adopt,
                    takes_volumes=takes_volumes,
                    force=force,
                    abandoned=abandoned,
                    precondition=precondition,
                )
            except StackdError as error:
                errors.append(error)
        if errors:
            raise errors[0]

    async def stop(self) -> None:
        """Stop the sync loops of all GitOps sources, and wait until their polls have ended."""
        self._stopping.set()
        await self._cancel(*self._tasks)

    def _start(self, runner: SourceRunner) -> None:
        if self._group is not None and not self._stopping.is_set():
            self._tasks[runner.name] = self._group.create_task(runner.run(), name=f"source {runner.name}")

    async def _cancel(self, *names: str) -> None:
        tasks = [task for name in names if (task := self._tasks.pop(name, None)) is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)


def violation_problem(violation: Violation, snapshot: SourceSnapshot) -> Problem:
    """Convert the cluster's refusal of a host resource or privilege, such as a bind mount, to an error that points to the line
    of the stack file that asks for it.
    """
    source_maps = {stack.spec.name: stack.sources for stack in snapshot.stacks}
    position = source_maps[violation.stack].position(violation.key) if violation.stack in source_maps else None
    return Problem(violation.code, violation.message, position, violation.hint)
