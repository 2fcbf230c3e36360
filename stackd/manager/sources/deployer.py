"""Deployment of the stacks read from a git repository or watched directory. Each commit, or each state of the directory,
becomes one recorded deployment (a revision).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.errors import Problem, SpecErrors
from stackd.base.time import Instant
from stackd.base.waiting import LOSS_APPROVAL
from stackd.engine.admit.commands.builds import builds_after
from stackd.engine.admit.commands.promotion import is_tracked
from stackd.engine.admit.commands.sources import UNAPPROVED, WAITING, deferral_code
from stackd.engine.admit.inputs import DeployCommit, Rejected, Reply, ReportBuilds, ReportSource, StageContent, Violation
from stackd.engine.admit.precondition import Precondition
from stackd.engine.state.definitions import as_running
from stackd.engine.state.holds import hold_of, is_rejected, without_hold_of
from stackd.engine.state.manifest import StackManifest, manifest_of
from stackd.engine.state.source_builds import builds_of
from stackd.engine.state.values import BUILDS_LEVEL, Owner, Principal, PrincipalKind, Wait, WaitReason
from stackd.gitops.runner import DeployResult, violation_problem
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.planned_writes import ConditionalWriter
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.compose_keys import refusal_of
from stackd.manager.deploy.environments import deploy_environment
from stackd.manager.deploy.image_tags import TagResolver, no_fixed_digest
from stackd.manager.deploy.orphaned_volumes import (
    changes_volumes,
    contest_refusal,
    contested_volumes,
    orphan_refusal,
    orphaned_volumes,
    skipped_stack_refusal,
)
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor
from stackd.manager.deploy.staging import CachingPreparer, PreparedStacks, deploy
from stackd.manager.sources.approvals import DeployablePart, deployable_part, deployed_manifests
from stackd.manager.sources.builds import build_waits, needed_builds, with_built_images, without_built_stacks
from stackd.manager.sources.cluster_file.ancestry import is_unapproved_rewrite
from stackd.manager.sources.cluster_file.draft import ClusterDraft, draft_cluster
from stackd.manager.sources.cluster_file.losses import commit_losses
from stackd.manager.sources.content_digests import commit_digest, stack_digest
from stackd.manager.sources.dry_run import approved_copy, refused_stacks
from stackd.manager.sources.empty_commits import repeated_commit
from stackd.manager.sources.gates import Gates
from stackd.manager.sources.global_losses import global_losses
from stackd.manager.sources.image_waits import image_waits
from stackd.manager.sources.moves import moved_stacks
from stackd.manager.sources.other_environments import concerned_stacks
from stackd.manager.sources.promotion import promoted_digests
from stackd.manager.sources.repairs import repair_command
from stackd.manager.sources.reserved_claims import reserved_claims
from stackd.manager.sources.stack_drafts import StackDrafts
from stackd.spec.key_positions import KeyPosition, key_positions
from stackd.spec.load import LoadedStack
from stackd.spec.mounts import contents_of
from stackd.spec.stack import StackSpec

CONTENT_LEVEL = 4
"""Minimum cluster feature level (the compatibility version that all managers support) for storing the repository files that
services mount.
"""

WAITS_LEVEL = 4
"""Minimum cluster feature level (the compatibility version that all managers support) for recording in a deployment which
stacks wait for approval or a time window. Waiting itself works at every level.
"""

REVERTS_LEVEL = 4
"""Minimum cluster feature level (the compatibility version that all managers support) for automatically rolling back a failed
deployment.
"""

CONCERNS_LEVEL = 9
"""Minimum cluster feature level for judging a commit by the stacks that it changes in other environments."""

Replicate = Callable[[Collection[str]], Awaitable[None]]


async def _replicate_nothing(contents: Collection[str]) -> None:
    assert not contents


class Deployment(NamedTuple):
    """The command that deploys a commit, with the contents that it refers to and the changes that have to wait. `changed` has
    the stacks of the command whose definitions may be new, and `whole` is the command as if nothing had to wait.
    """

    prepared: PreparedStacks
    command: DeployCommit
    waits: tuple[Wait, ...]
    changed: tuple[StackManifest, ...]
    whole: DeployCommit
    cluster: ClusterDraft | None = None


class SourceDeployer:
    """Deploys the stacks of a git commit, or of a watched directory's current files, as one atomic deployment. Implements
    `gitops.runner.Deployer`.
    """

    def __init__(
        self,
        writer: Writer,
        sealer: BlobSealer,
        secure: Replicate = _replicate_nothing,
        tags: TagResolver | None = None,
        off_loop: OffLoop = asyncio.to_thread,
        *,
        dry_run: bool = False,
    ) -> None:
        """Create the deployer of git commits. `secure` waits until a majority of managers has the repository files that
        services mount (see `ContentReplicator`). `tags` resolves image tags to digests. `off_loop` runs a blocking function in
        a thread. With `dry_run`, commits are drafted as if nothing had to wait, for a plan.
        """
        self._is_dry_run = dry_run
        self._writer = writer
        self._sealer = sealer
        self._off_loop = off_loop
        self._replicate = secure
        self._tags = tags or TagResolver(lambda: writer.view)
        self._preparer = CachingPreparer(sealer)
        self._files = SopsDecryptor(lambda: writer.view, sealer)

    def owned_stacks(self, source: str) -> Mapping[str, str]:
        stacks = self._writer.view.stacks.values()
        return {stack.name: stack.owner.file for stack in stacks if stack.owner.source == source}

    def has_moved(self, source: str) -> bool:
        row = self._writer.view.sources.get(source)
        return row is not None and row.moved

    async def moved_stacks(self, source: str, snapshot: SourceSnapshot, missing: Set[str]) -> Mapping[str, str]:
        return await moved_stacks(self._writer.view, source, snapshot, missing, self._off_loop)

    async def with_images(self, source: str, snapshot: SourceSnapshot) -> SourceSnapshot:
        """Return a commit with the images of its builds. Only a source's own poll records what it lacks, and no plan."""
        view = self._writer.view
        if self._level() < BUILDS_LEVEL:
            return without_built_stacks(snapshot)
        if (row := view.sources.get(source)) is None:
            return snapshot
        needed = needed_builds(view, row, snapshot, self._writer.deadline_time())
        known = {build.key: build for build in builds_of(view, source)}
        if not (needed or known):
            return snapshot
        builds = builds_after(view, row, needed)
        if builds != known and not (self._is_dry_run or snapshot.is_hotfix):
            await self._writer.execute(ReportBuilds(source=source, builds=needed))
            builds = {build.key: build for build in builds_of(self._writer.view, source)}
        return with_built_images(snapshot, builds)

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
        if code := deferral_code(self._writer.view.sources.get(source), snapshot.label, self._content(source, snapshot)):
            waits = (Wait(stack="", reason=WaitReason.APPROVAL),) if code == UNAPPROVED else ()
            return DeployResult(_waiting(code), waits)  # skip preparing a commit that must wait
        if await is_unapproved_rewrite(self._writer.view, source, snapshot):
            return DeployResult(_waiting(UNAPPROVED), (Wait(stack="", reason=WaitReason.APPROVAL),))
        drafted = await self.draft(source, snapshot, prune, now, adopt=adopt, abandoned=abandoned)
        if isinstance(drafted, DeployResult):
            return drafted
        if not snapshot.settings.skips_errors and (awaited := await self._awaited_images(source, drafted, now)):
            return DeployResult(_waiting(WAITING), (*awaited, *drafted.waits))
        if not snapshot.accepts_losses and (losses := await self.losses(drafted)):
            message, hint = f"the commit is {LOSS_APPROVAL.state}: {'; '.join(losses)}", LOSS_APPROVAL.hint(source)
            code = "cluster.file.held" if drafted.cluster and drafted.cluster.entries else "source.placement.held"
            return DeployResult(Rejected(code=code, message=message, hint=hint))
        reply = await self.submit(drafted, precondition)
        late = any(one.image for one in drafted.waits)
        if late and isinstance(reply, Rejected) and not await self._is_refused(drafted.prepared, drafted.whole):
            reply = _waiting(WAITING)  # the rest of the commit needs a stack that waits
        row = self._writer.view.sources.get(source)
        return DeployResult(reply, drafted.waits, tuple(hold.stack for hold in row.held_stacks) if row is not None else ())

    async def submit(self, drafted: Deployment, precondition: Precondition | None) -> Reply:
        """Store the contents of a drafted deployment, and submit its command."""
        await self._replicate(self._new_contents(drafted.prepared))
        reply = await deploy(ConditionalWriter(self._writer, precondition), drafted.prepared, drafted.command, drafted.changed)
        awaited = {one.image for one in drafted.waits}
        await self._tags.record([one for one in drafted.prepared.lookups if one.image not in awaited])
        return reply

    async def repair(self, source: str, precondition: Precondition | None = None) -> None:
        if (command := repair_command(self._writer.view, source, commit_waits=True)) is not None:
            await ConditionalWriter(self._writer, precondition).execute(command)

    def _content(self, name: str, snapshot: SourceSnapshot) -> str:
        """Return the digest of a commit's content if its source needs approvals, or else ""."""
        if (source := self._writer.view.sources.get(name)) is None or not source.needs_approval:
            return ""
        return commit_digest(snapshot, self._sealer, promoted_digests(self._writer, name, snapshot.label, keeps_own=False))

    def _gates(self, source: str, snapshot: SourceSnapshot, changed: PreparedStacks, now: Instant) -> Gates:
        view, stacks = self._writer.view, {one.spec.name: one for one in (*snapshot.stacks, *snapshot.refused)}
        broken = {one.name for one in snapshot.broken}

        def digest_of(name: str) -> str:
            return stack_digest(stacks[name], self._sealer) if name in stacks else "broken" if name in broken else "removed"

        awaited = list(build_waits(snapshot))
        if snapshot.settings.skips_errors:
            awaited += image_waits(view, source, changed, changed.manifests, now, by_stack=True)
        unbuilt = {name: stack_digest(stack, self._sealer) for name, stack in snapshot.unbuilt.items()}
        return Gates(view, source, snapshot, now, self._writer.deadline_time(), digest_of, awaited, unbuilt)

    async def losses(self, drafted: Deployment) -> list[str]:
        """Return what a commit's constraints and cluster file would take away, also from the stacks of other sources."""
        view = self._writer.view if drafted.cluster is None else drafted.cluster.after.view
        stopped = list(global_losses(view, drafted.changed, drafted.prepared.specs))
        if drafted.cluster is None or not drafted.cluster.entries:
            return stopped
        command, stage = drafted.command, StageContent(specs=drafted.prepared.specs, blobs=drafted.prepared.blobs)
        copy = approved_copy(self._writer.store, command.source, command.label)
        return stopped + list(await self._off_loop(commit_losses, copy, (stage, command), drafted.cluster.entries))

    async def _draft_cluster(self, name: str, snapshot: SourceSnapshot) -> tuple[ClusterDraft | None, SopsDecryptor]:
        """Return the effect of a commit's cluster file, if any, and a decryptor that has the keys which it brings."""
        if snapshot.cluster_file is None or (source := self._writer.view.sources.get(name)) is None:
            return None, self._files
        state = self._writer.store.fork()
        cluster = await self._off_loop(draft_cluster, state, self._sealer, source, snapshot.label, snapshot.cluster_file)
        return cluster, SopsDecryptor(lambda: cluster.after.view, self._sealer) if cluster.entries else self._files

    async def _awaited_images(self, source: str, drafted: Deployment, now: Instant) -> tuple[Wait, ...]:
        """Return the waits for a commit's missing images. A commit that would be refused anyway doesn't begin to wait."""
        waits = image_waits(self._writer.view, source, drafted.prepared, drafted.changed, now)
        if all(one.since for one in waits):
            return waits
        return () if await self._is_refused(drafted.prepared, drafted.command) else waits

    async def _is_refused(self, prepared: PreparedStacks, command: DeployCommit) -> bool:
        return bool(await self._off_loop(refused_stacks, self._writer.store.fork(), prepared, command))

    async def draft(
        self,
        source: str,
        snapshot: SourceSnapshot,
        prune: tuple[str, ...],
        now: Instant,
        *,
        adopt: bool = False,
        abandoned: Collection[str] = (),
        new_images: bool = True,
    ) -> Deployment | DeployResult:
        """Build the command that deploys a commit, or return the reason why nothing can be deployed. No stack is changed.
        Without `new_images`, only tags that are deployed already are looked up.
        """
        cluster, files = await self._draft_cluster(source, snapshot)
        specs = files.decrypt((stack.spec for stack in snapshot.stacks), KeyUser(source))
        fixed = promoted_digests(self._writer, source, snapshot.label)
        repeats = await repeated_commit(self._writer.view, source, snapshot)
        drafts = self._draft_stacks(
            source, snapshot.label, snapshot.stacks, specs, keeps_images=fixed is no_fixed_digest, repeats=repeats
        )
        if (refusal := refusal_of(await self._violations(source, snapshot, drafts))) is not None:
            return DeployResult(refusal)
        changed = await (self._tags.pin_all if new_images else self._tags.pin_deployed)(drafts.changed, fixed)
        view, prepared = self._writer.view, drafts.completed_with(changed)
        whole = DeployCommit(
            label=snapshot.label,
            source=source,
            stacks=prepared.manifests,
            principal=Principal(kind=PrincipalKind.SOURCE, name=source),
            prune=prune,
            adopt=adopt,
            keeps_drift=snapshot.keeps_drift,
            takes_volumes=snapshot.takes_volumes,
            ignored_keys=drafts.ignored,
            environment=deploy_environment(view, specs, snapshot.settings.environment),
            content=self._content(source, snapshot),
            repeats=repeats,
        )
        gates = self._gates(source, snapshot, changed, now)
        found, verdict = deployable_part(self._writer.store.view, whole, prepared, gates)
        waits = verdict.waits
        if verdict.report is not None and not self._is_dry_run:
            await self._writer.submit(verdict.report)
        part = DeployablePart(prepared.manifests, prune) if self._is_dry_run else found
        if part is None:
            return DeployResult(_waiting(WAITING), waits)
        # A skipped stack is included in its deployed version, so that a rollback to this revision doesn't remove it.
        kept = sorted(snapshot.kept_stacks(self.owned_stacks(source)))
        deployed = deployed_manifests(view, source) if kept else {}
        if (held := self._hold_for_data(source, snapshot, prepared, changed, part, abandoned)) is not None:
            return held
        # A commit with a skipped stack must not be promoted, even if that stack has never been deployed.
        skipped = sorted({*kept, *(one.name for one in snapshot.broken)}) if is_tracked(view, source) else kept
        waiting = {wait.stack for wait in part.waits}
        command = replace(
            whole,
            stacks=(*part.stacks, *(as_running(view, deployed[name]) for name in kept if name in deployed)),
            prune=part.prune,
            promotes_stacks=snapshot.settings.promotes_stacks or snapshot.is_hotfix,
            promoted=verdict.promoted,
            waited=gates.waited_stacks(),
            author=snapshot.author,
            subject=snapshot.subject,
            fetch_ns=snapshot.fetch_ns,
            places=tuple(self._places(snapshot, changed)),
            left=(*sorted(waiting), *skipped) if self._level() >= WAITS_LEVEL else (),
            reverts=snapshot.settings.reverts and self._level() >= REVERTS_LEVEL,
            ignored_keys=tuple(one for one in drafts.ignored if one.stack not in waiting),
        )
        if self._may_change_nothing(changed, waiting):
            elsewhere = await concerned_stacks(view, source, snapshot, self._off_loop)
            command = replace(command, concerns=tuple(sorted({*elsewhere, *(gates.stacks_awaiting_builds() - waiting)})))
        if cluster is not None:
            command, prepared = (
                replace(command, cluster=cluster.changes),
                replace(prepared, blobs=(*prepared.blobs, *cluster.blobs)),
            )
        return Deployment(
            prepared, command, waits, tuple(one for one in changed.manifests if one.name not in waiting), whole, cluster
        )

    def _may_change_nothing(self, changed: PreparedStacks, waiting: Set[str]) -> bool:
        """Return True if a commit deploys no new definition, so that reading it for other environments is worth the time."""
        if self._is_dry_run or self._level() < CONCERNS_LEVEL:
            return False
        known = self._writer.view.manifests
        return all(stack.name in waiting or manifest_of(stack).digest in known for stack in changed.manifests)

    async def _violations(self, source: str, snapshot: SourceSnapshot, drafts: StackDrafts) -> list[Violation]:
        changed = {one.name for one in drafts.changed.manifests}
        return drafts.violations + await reserved_claims(self._writer.view, source, snapshot, changed, self._off_loop)

    def _draft_stacks(
        self,
        source: str,
        commit: str,
        stacks: Sequence[LoadedStack],
        decrypted: Sequence[StackSpec],
        *,
        keeps_images: bool = True,
        repeats: str = "",
    ) -> StackDrafts:
        owners = (Owner(source=source, file=stack.file) for stack in stacks)
        prepared = self._preparer.prepare(zip(decrypted, owners, strict=True))
        group = f"plan of {source}" if self._is_dry_run else source
        view, row = self._writer.view, self._writer.view.sources.get(source)

        def is_held(stack: StackManifest) -> bool:
            """Return True if admission is sure to keep a stack out. The plan of a held commit shows what resuming would do."""
            if row is None or (hold := hold_of(view, without_hold_of(row, commit), stack.name)) is None:
                return False
            if hold.commit == repeats or not is_rejected(view, row, stack):
                return False
            failed = (prepared[name].manifests[0] for name in hold.returns_with if name in prepared)
            return not hold.returns_with or any(is_rejected(view, row, other) for other in failed)

        return StackDrafts(view, group, (stack.spec for stack in stacks), prepared, keeps_images=keeps_images, is_held=is_held)

    async def refused_stacks(
        self, source: str, snapshot: SourceSnapshot, prune: tuple[str, ...], *, adopt: bool = False
    ) -> Mapping[str, Problem]:
        view, content = self._writer.view, self._content(source, snapshot)
        if not self._is_dry_run and deferral_code(view.sources.get(source), snapshot.label, content):
            return {}
        cluster, files = await self._draft_cluster(source, snapshot)
        problems: dict[str, Problem] = {}
        specs: list[StackSpec] = []
        for stack in snapshot.stacks:
            try:
                specs += files.decrypt((stack.spec,), KeyUser(source))
            except SpecErrors as error:
                problems[stack.spec.name] = error.problems[0]
        drafts = self._draft_stacks(
            source, snapshot.label, [stack for stack in snapshot.stacks if stack.spec.name not in problems], specs
        )
        for violation in reversed(await self._violations(source, snapshot, drafts)):
            problems[violation.stack] = violation_problem(violation, snapshot)
        prepared = drafts.completed_with(self._tags.pin_known(drafts.changed))
        command = DeployCommit(
            label=snapshot.label,
            source=source,
            stacks=tuple(one for one in prepared.manifests if one.name not in problems),
            principal=Principal(kind=PrincipalKind.SOURCE, name=source),
            prune=prune,
            adopt=adopt,
            keeps_drift=snapshot.keeps_drift,
            takes_volumes=snapshot.takes_volumes,
            ignored_keys=drafts.ignored,
            environment=deploy_environment(view, specs, snapshot.settings.environment),
            content=content,
        )
        store = self._writer.store if cluster is None else cluster.after
        copy = approved_copy(store, source, snapshot.label) if self._is_dry_run else store.fork()
        refused = await self._off_loop(refused_stacks, copy, prepared, command)
        return problems | {name: _problem_of(refusal, snapshot) for name, refusal in refused.items()}

    def _hold_for_data(
        self,
        source: str,
        snapshot: SourceSnapshot,
        prepared: PreparedStacks,
        changed: PreparedStacks,
        part: DeployablePart,
        abandoned: Collection[str],
    ) -> DeployResult | None:
        """Return the result of a commit that is held back because it would replace a volume with an empty one, or run two
        stacks on one volume. Return None if `part` of it may be deployed. `changed` has the stacks of `prepared` that may
        differ from the deployed ones.

        A stack that the commit lacks counts as removed even if its removal has to wait, because nothing is checked later.
        Stacks that are skipped for errors stay as they are.
        """
        view, owned = self._writer.view, self.owned_stacks(source)
        lacking = owned.keys() - snapshot.stack_names() - snapshot.kept_stacks(owned)
        orphans = orphaned_volumes(view, prepared, lacking) if lacking or changes_volumes(view, changed) else []
        refusal = orphan_refusal(orphans, source, abandoned)
        added = [one.name for one in snapshot.broken if one.name not in owned and one.file not in owned.values()]
        if refusal is None and added:
            refusal = skipped_stack_refusal(
                (one for one in orphans if one.old.stack in part.prune), added[0], source, abandoned
            )
        if refusal is not None:
            return DeployResult(refusal)
        for old, new in contested_volumes(view, prepared, lacking - set(part.prune)):
            if any(wait.stack == old.stack for wait in part.waits):
                return DeployResult(_waiting(WAITING), part.waits)
            return DeployResult(contest_refusal(old, new, source))
        return None

    def _level(self) -> int:
        cluster = self._writer.view.cluster
        return cluster.feature_level if cluster is not None else 1

    def _new_contents(self, prepared: PreparedStacks) -> set[str]:
        """Return the digests of the repository files that this deployment's new task specs mount, which must be replicated to
        the managers first. Return none if the managers' version is too old to store such files; the deployment is then refused.
        """
        view = self._writer.view
        if self._level() < CONTENT_LEVEL:
            return set()
        return {content for row in prepared.specs if row.digest not in view.specs for content in contents_of(row.spec)}

    def _places(self, snapshot: SourceSnapshot, changed: PreparedStacks) -> Iterator[KeyPosition]:
        """Yield the positions in the stack files of the settings of each changed stack, so that a rejected deployment can point
        to the offending line.
        """
        view = self._writer.view
        new = {one.name for one in changed.manifests if manifest_of(one).digest not in view.manifests}
        for stack in snapshot.stacks:
            if stack.spec.name in new:
                yield from key_positions(stack.spec, stack.sources.position, lambda name: view.service_named(name) is None)

    def last_seen(self, source: str) -> str:
        status = self._writer.view.source_statuses.get(source)
        return status.seen if status is not None else ""

    async def report(self, report: ReportSource) -> None:
        """Record the result of a poll. The digests of skipped stacks are keyed first, because they cover secrets."""
        skipped = (
            replace(one, digest=one.digest and self._sealer.secret_digest(one.digest.encode())) for one in report.skipped
        )
        await self._writer.submit(replace(report, skipped=tuple(skipped)))


def _problem_of(refusal: Rejected, snapshot: SourceSnapshot) -> Problem:
    if refusal.violations:
        return violation_problem(refusal.violations[0], snapshot)
    return Problem(refusal.code, refusal.message, hint=refusal.hint or None)


def _waiting(code: str) -> Rejected:
    return Rejected(code=code, message="this commit cannot be deployed yet")
