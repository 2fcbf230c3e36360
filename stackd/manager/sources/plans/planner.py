"""Computes the deployment plan (a dry run) for a commit of a git source. The stacks are selected and prepared by the code that
deploys them, and the resulting command is then applied to a copy of the state (design/sources).

The plan is that of the whole commit, once it is approved and its deployment windows are open.
"""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace as replace_fields
from functools import partial
from typing import Protocol

from msgspec.structs import replace

from stackd.api.control.plans import Checkout, PlanSourceRequest
from stackd.api.views import EntryPlanView, PlannedCommitView, PlanView, WarningView, rfc3339
from stackd.api.views.problems import NEW_NEEDS_HINT
from stackd.base.errors import NotFound, Problem, Refused, SpecErrors, StackdError
from stackd.base.records import encode
from stackd.base.waiting import APPROVAL, RESUMPTION, WINDOW
from stackd.engine.admit.commands.releases.holds import without_held_stacks
from stackd.engine.admit.commands.sources.lifecycle import HELD, UNAPPROVED, awaited_by_deferred, deferral_code
from stackd.engine.admit.commands.sources.stack_promotion import required_offer
from stackd.engine.admit.inputs import ApproveSource, DeployCommit, Rejected, StageContent
from stackd.engine.admit.precondition import Precondition, Subject
from stackd.engine.admit.refusal import refusals_as_errors
from stackd.engine.forecast import forecast
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import BuildState
from stackd.engine.state.releases.base_version import base_version
from stackd.engine.state.releases.holds import holds_of, without_hold_of
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.sources.promotion import promotable_commits, promotion_of
from stackd.engine.state.sources.stack_promotion import candidates_of, stack_offer, with_linked
from stackd.engine.state.values import SourceKind, Wait, WaitReason
from stackd.engine.state.values.sources import TrialState
from stackd.engine.state.view import View
from stackd.gitops.conflicts.environment_claims import overlaps
from stackd.gitops.git.remote import validate_ref
from stackd.gitops.settings.file import NO_SETTINGS, read_settings
from stackd.gitops.snapshot import BrokenStack, OpenCommit, Preview, SourceSnapshot
from stackd.gitops.sources.ancestry import CommitGraph
from stackd.gitops.sources.end_to_end_stacks import without_skipped
from stackd.manager.core.interfaces import BlobSealer, OffLoop
from stackd.manager.core.planned_writes import ConditionalWriter, Write, write_as_planned
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.data_paths.inspector import PathInspector
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.deploy.moved_tags import outdated_warnings
from stackd.manager.deploy.plan import PlanOptions, make_plan, refused_plan
from stackd.manager.deploy.removals import Removals
from stackd.manager.sources.builds.matching import build_waits, match_builds
from stackd.manager.sources.deciding.approvals import deployed_manifests
from stackd.manager.sources.deciding.decision import Decision, PreparedDeployment
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.dry_run import approved_copy
from stackd.manager.sources.options import Reread, SyncOptions
from stackd.manager.sources.plans.gains import gain_warnings
from stackd.manager.sources.plans.text import outline, with_positions
from stackd.manager.sources.promotion.commits import commit_to_plan
from stackd.manager.sources.upgrade.baseline import NO_BASELINE
from stackd.manager.sources.upgrade.effects import advance_baseline, apply_baseline
from stackd.manager.sources.watching.commit_review import deployed_commit, review_commit
from stackd.manager.views.hints import retry_command
from stackd.manager.views.releases.commit_builds import build_hint
from stackd.manager.views.sources.promotion import promotion_view
from stackd.redaction.plan_facts import has_effect
from stackd.redaction.plan_passwords import hide_passwords
from stackd.redaction.plan_values import has_unexplained_values, hide_values, mask_variables
from stackd.spec.builds.recipe import BuildRecipe, unbuilt_inputs
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.cluster_file.write import HIDDEN
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.files import DictFiles
from stackd.spec.load import LoadedStack
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import StackSpec

DIGEST_LENGTH = 12

CHECKOUT_LABEL = "working tree"


class SourcePreviews(Protocol):
    """Reads commits of git sources for `stackd plan`, independently of the polls that deploy them."""

    async def read(self, source: Source, ref: str, commit: str = "") -> Preview:
        """Read the stack files to plan from a git source: the merge of `ref` into its branch if given, otherwise `commit`,
        otherwise its newest commit. Raises StackdError.
        """
        ...

    async def graph(self, source: Source) -> CommitGraph:
        """Read the recent history of a git source's branch. Raises StackdError."""
        ...

    def archive(self, digest: str) -> Mapping[str, bytes] | None:
        """Return the files, by path, in the archive of a bind mount from git, or None if it is unavailable. Blocks."""
        ...


class SourcePlanner:
    """Computes the deployment plans (dry runs) of git commits, one at a time."""

    def __init__(
        self,
        writer: Writer,
        sealer: BlobSealer,
        tags: TagResolver,
        previews: SourcePreviews | None,
        off_loop: OffLoop,
        paths: PathInspector | None = None,
    ) -> None:
        self._writer = writer
        self._sealer = sealer
        self._previews = previews
        self._off_loop = off_loop
        self._tags = tags
        self._deployer = SourceDeployer(writer, sealer, tags=tags, off_loop=off_loop, paths=paths)
        self._lock = asyncio.Lock()

    @property
    def previews(self) -> SourcePreviews:
        """Return the reader of commits. Raises Refused if this manager has none."""
        if self._previews is None:
            raise Refused("source.unreadable", "cannot read the commit: this manager doesn't read sources")
        return self._previews

    async def plan(
        self, request: PlanSourceRequest, *, values: bool, preview: Preview | None = None, for_viewer: bool = False
    ) -> PlanView:
        """Return the plan of a commit. Without `values`, it has only what may be posted. `preview` saves reading it. A viewer
        may have no access to the repository, so `for_viewer` also hides its variables in commands.

        Raises StackdError if the commit can't be read or has errors, and Refused("source.stale") if it isn't `request.commit`.
        """
        return (await self.plan_deployment(request, values=values, preview=preview, for_viewer=for_viewer))[0]

    async def plan_deployment(
        self,
        request: PlanSourceRequest,
        *,
        values: bool,
        preview: Preview | None = None,
        is_sync: bool = False,
        for_viewer: bool = False,
    ) -> tuple[PlanView, DeployCommit | None]:
        """Return the `plan` of a commit and the command that it describes, or None if nothing would be deployed. A new commit
        is planned as a poll deploys it, unless it `is_sync`, which also undoes all manual changes.
        """
        source = self._source(request.source)
        if request.resumes:
            source = replace(source, suspension=None)
        if request.retries and source.hold is not None:
            source = without_hold_of(source, source.hold.commit)
        preview = await self.read(request, preview)
        latest = latest_revision(self._writer.view, source.name)
        is_new_commit = latest is not None and latest.label != preview.snapshot.label
        options = SyncOptions(
            force=not request.stacks and (is_sync or not is_new_commit),
            approve_prune=request.approve_prune,
            is_plan=True,
            is_hotfix=bool(request.stacks and request.hotfix),
            new_images=values or request.checkout is None,  # a viewer must not make the manager contact other hosts
            reread=Reread() if request.rereads else None,
        )
        async with self._lock:
            decision = await self._decide(source.name, preview, options)
            snapshot = decision.selection.snapshot
            removals = decision.selection.removals
            plan, command = await self._plan(source, decision, request, values=values)
            if snapshot.stacks_of is not None and source.environment:
                stacks_of = without_skipped(snapshot.stacks_of, snapshot)
                shared = overlaps(snapshot.settings.environments, stacks_of, source.environment)
                snapshot = replace_fields(snapshot, warnings=(*snapshot.warnings, *await self._off_loop(list, shared)))
        commit = PlannedCommitView(
            source=source.name, id=snapshot.label, author=snapshot.author, subject=snapshot.subject, merged_into=preview.base
        )
        warnings = (
            *_source_warnings(source, snapshot, removals, decision.gates_of_skipped, is_merge=bool(request.ref)),
            *plan.warnings,
        )
        if not request.ref:  # a pull request's plan is about its own changes
            warnings += tuple(gain_warnings(decision.selection.commit))
        if plan.changes:
            warnings += await self._review(source, snapshot)
        skipped = tuple(one.name for one in snapshot.broken)
        plan = replace(plan, commit=commit, held_prune=removals.held, warnings=warnings, skipped=skipped)
        if values and not request.hide_values:
            plan = with_positions(plan, snapshot)
        else:
            plan = await self._public(source, plan, snapshot, for_viewer=for_viewer)
        printed = plan
        if request.hide_passwords or not plan.values_hidden:
            printed = hide_passwords(plan, (pair for stack in snapshot.stacks for pair in stack.variables))
        return replace(printed if request.hide_passwords else plan, outline=tuple(outline(printed))), command

    async def _review(self, source: Source, snapshot: SourceSnapshot) -> tuple[WarningView, ...]:
        async def open_deployed(commit: str) -> OpenCommit | None:
            return (await self.previews.read(source, "", commit)).snapshot.open_commit

        found = await review_commit(snapshot, deployed_commit(self._writer.view, source.name), open_deployed)
        return tuple(WarningView(message=needs.message, hint=NEW_NEEDS_HINT) for needs in found)

    async def state_after(self, name: str, ref: str, stack: str) -> tuple[View, str]:
        """Return a copy of the state in which a source has deployed the merge of `ref`, and that commit. Raises StackdError if
        it would be refused, or wouldn't deploy `stack`.
        """
        if (source := self._writer.view.sources.get(name)) is None:
            raise NotFound("source.not_found", f"no source deploys {stack}")
        snapshot = (await self.previews.read(source, ref)).snapshot
        if snapshot.problems:
            raise SpecErrors(snapshot.problems)
        async with self._lock:
            decision = await self._decide(name, Preview(snapshot), SyncOptions(is_plan=True))
        drafted = decision.outcome
        if drafted is None or stack not in decision.selection.snapshot.stack_names():
            raise Refused("plan.refused", f"{ref} would not deploy {stack}; run `stackd plan --source {name} --ref {ref}`")
        for wait in build_waits(decision.selection.commit):
            if wait.stack == stack:
                raise Refused("plan.refused", f"{ref} needs {wait.awaited}, and a branch is built only once it is merged")
        if isinstance(drafted, Rejected):
            raise Refused("plan.refused", drafted.message)
        copy = approved_copy(self._writer.store, name, snapshot.label)
        inputs = (StageContent(specs=drafted.prepared.specs, blobs=drafted.prepared.blobs), drafted.command)
        trial = await self._off_loop(lambda: forecast(copy, inputs, copy.view.now, ahead=False))
        accepted(trial.replies[-1])
        return trial.view, snapshot.label

    async def _decide(self, name: str, preview: Preview, options: SyncOptions) -> Decision:
        view = self._writer.view
        now = self._writer.deadline_time()
        commit, _ = match_builds(view, name, preview.snapshot, now, is_before_builds=preview.is_before_builds)
        if not options.is_hotfix:
            baseline = await self._deployer.baselines.baseline(name, preview.snapshot, may_fetch=False) or NO_BASELINE
            view = self._writer.view
            commit = apply_baseline(view, commit, advance_baseline(view, commit, baseline, options, self._sealer), self._sealer)
        return await self._deployer.decide(commit, options, view.now)

    async def _public(self, source: Source, plan: PlanView, snapshot: SourceSnapshot, *, for_viewer: bool) -> PlanView:
        """Format the plan of `snapshot` without the values that aren't known to be in the repository."""
        deployed, latest = SourceSnapshot(""), latest_revision(self._writer.view, source.name)
        variables = list(snapshot.variables.items())
        if source.kind is not SourceKind.GIT:  # a directory's `.env` is as private as the daemon's environment
            variables += (pair for stack in snapshot.stacks for pair in stack.variables)
        elif self._previews is not None and latest is not None and has_unexplained_values(plan):
            with suppress(StackdError):  # the commit is gone after a force-push, and then its values stay hidden
                deployed = (await self._previews.read(source, "", latest.label)).snapshot
        plan = with_positions(hide_values(plan, (stack.spec for stack in deployed.stacks)), snapshot)
        plan = replace(plan, cluster=tuple(map(_without_old_values, plan.cluster)))
        committed = [pair for stack in (*deployed.stacks, *snapshot.stacks) for pair in stack.variables]
        plan = mask_variables(plan, (*deployed.variables.items(), *variables), committed if for_viewer else ())
        return replace(plan, values_hidden=True)

    async def approve_as_planned(self, approval: ApproveSource, digest: str) -> None:
        """Store an approval, provided that the commit's plan has this digest at that moment."""

        async def plan_again() -> Write:
            writer = ConditionalWriter(self._writer, Precondition.of(self._writer.view, Subject(source=approval.name)))
            await self.check_digest(
                PlanSourceRequest(source=approval.name, commit=approval.commit, stacks=approval.stacks), digest
            )
            return partial(writer.execute, approval)

        await write_as_planned(plan_again)

    async def check_digest(self, request: PlanSourceRequest, digest: str, preview: Preview | None = None) -> None:
        """Raise Refused("plan.stale") unless deploying a commit now would make the same changes as the reviewed plan with this
        `digest`.
        """
        plan = await self.plan(request, values=False, preview=preview)
        if plan.digest != digest:
            message = f"deploying the commit would no longer make the changes in plan {digest}"
            raise Refused("plan.stale", message, hint=f"run `stackd plan --source {request.source}` to review its effect now")

    async def read(self, request: PlanSourceRequest, preview: Preview | None = None) -> Preview:
        """Return the stacks that a request selects. Raises the errors of `plan`."""
        preview = preview or await self._read(self._source(request.source), request)
        if request.commit not in ("", preview.snapshot.label):
            message = f"{request.hotfix or f'source {request.source}'} has moved to another commit"
            raise Refused("source.stale", message, hint="run `stackd sync`, then review the new commit")
        if preview.snapshot.problems:
            raise SpecErrors(preview.snapshot.problems)
        return preview

    def _source(self, name: str) -> Source:
        if (source := self._writer.view.sources.get(name)) is None:
            raise NotFound("source.not_found", f'there is no source "{name}"', hint="run `stackd source ls`")
        return source

    async def _read_stacks(self, source: Source, stacks: tuple[str, ...], hotfix: str) -> SourceSnapshot:
        """Read `stacks` from the ref `hotfix`, or else with the linked ones from the commit that waits."""
        view = self._writer.view
        status = view.source_statuses.get(source.name)
        if status is not None and status.waits and not hotfix and stack_offer(view, source) is None:
            commit = status.seen
        else:
            with refusals_as_errors():
                commit = required_offer(view, source).label
        named = {name.removesuffix(source.suffix) for name in stacks}
        selected = named if hotfix else with_linked(candidates_of(view, source.name), named)
        whole = (await self.previews.read(source, "", validate_ref(hotfix) or commit)).snapshot
        snapshot = whole.narrowed_to({name + source.suffix for name in selected})
        for name in () if snapshot.problems else sorted({name + source.suffix for name in named} - snapshot.stack_names()):
            if hotfix or source_of(view, name) != source.name:
                message = f'{hotfix or commit[:12]} has no stack "{name}" for source {source.name}'
                raise NotFound("stack.unknown", message, hint="run `stackd stack ls` to list the stacks")
        return snapshot

    async def _read(self, source: Source, request: PlanSourceRequest) -> Preview:
        if request.stacks:
            return Preview(await self._read_stacks(source, request.stacks, request.hotfix))
        if request.checkout is not None:
            return Preview(_snapshot_of(request.checkout, NamedEnvironment(source.environment, source.suffix)))
        return await self.previews.read(source, request.ref, commit_to_plan(self._writer, source, request.commit))

    async def _plan(
        self, source: Source, decision: Decision, request: PlanSourceRequest, *, values: bool
    ) -> tuple[PlanView, DeployCommit | None]:
        """Simulate the deployment that was decided for a commit."""
        writer = self._writer
        snapshot = decision.selection.snapshot
        removals = decision.selection.removals
        drafted = decision.outcome
        if drafted is None:
            digest = self._sign(source.name, removals.held)
            return PlanView(base_version=base_version(writer.view), changes=False, services=(), prune=(), digest=digest), None
        if isinstance(drafted, Rejected):
            return refused_plan(writer.view, drafted, removals.prune), None
        deployed = deployed_manifests(writer.view, source.name)
        changed = [one for one in drafted.command.stacks if deployed.get(one.name) != one]
        entries = drafted.cluster.entries if drafted.cluster is not None else ()
        options = PlanOptions(
            values=values,
            failures=True,
            path_losses=decision.path_losses,
            kept_passwords=decision.kept_passwords,
            read_archive=self._previews.archive if self._previews is not None else lambda _digest: None,
            now=writer.now,
            sign=lambda effect: self._sign(source.name, changed, removals.prune, removals.held, effect, *entries),
        )
        before, copy, abandoned = (
            writer.store.freeze().view,
            approved_copy(writer.store, source.name, snapshot.label),
            threading.Event(),
        )
        try:
            plan: PlanView = await self._off_loop(
                make_plan, before, copy, drafted.prepared, drafted.command, abandoned.is_set, options
            )
        finally:
            abandoned.set()
        if not plan.refused:
            hint = f"the commit would wait for `stackd sync {source.name} --approve-prune`"
            losses = (WarningView(message=loss, hint=hint) for loss in decision.losses)
            warnings = (*losses, *(drafted.cluster.warnings if drafted.cluster else ()), *plan.warnings)
            if request.checkout is not None:
                warnings += tuple(outdated_warnings(before, await self._tags.find_outdated(drafted.prepared)))
            plan = replace(plan, cluster=entries, changes=plan.changes or bool(entries), warnings=warnings)
        plan = replace(plan, warnings=(*_hold_warnings(writer.view, source, drafted.command), *plan.warnings))
        deferred = list(_deferrals(writer.view, source, decision, drafted, request))
        has_passed = snapshot.label in promotable_commits(writer.view, source, now := writer.deadline_time())
        awaits_upstream = bool(source.after) and not has_passed and not request.at_once
        if awaits_upstream and promotion_of(writer.view, source, now).commit != snapshot.label:
            waiting = promotion_view(writer.view, source, now)
            is_next = waiting is not None and waiting.commit == snapshot.label
            deferred.insert(0, f"the commit {waiting.message if waiting and is_next else f'waits for {source.after}'}")
        if request.stacks and request.hotfix:
            unbuilt = build_waits(decision.selection.commit)
            deferred = [f"{wait.stack} needs {wait.awaited}, which starts with the approval" for wait in unbuilt]
        return replace(plan, deferred=tuple(deferred) if has_effect(plan) else ()), drafted.command

    def _sign(self, *effect: object) -> str:
        """Return a keyed hash of the changes in a deployment plan. It is keyed because viewers can see it, and the changes may
        include passwords.
        """
        return self._sealer.secret_digest(b"plan" + encode(effect))[-DIGEST_LENGTH:]


def _without_old_values(entry: EntryPlanView) -> EntryPlanView:
    """Hide the present values of an entry, which may have been set by hand."""
    return replace(entry, changes=tuple(replace(one, before=HIDDEN) for one in entry.changes))


def _snapshot_of(checkout: Checkout, environment: NamedEnvironment) -> SourceSnapshot:
    if len(checkout.stacks) != len(checkout.files):
        raise Refused("plan.refused", "cannot plan the checkout: each stack needs one file name")
    settings = NO_SETTINGS if checkout.settings is None else read_settings(checkout.settings)
    return SourceSnapshot(
        label=CHECKOUT_LABEL,
        stacks=tuple(
            LoadedStack(spec, SourceMap(), (), file, (), recipes=_recipes_named_in(spec))
            for spec, file in zip(checkout.stacks, checkout.files, strict=True)
        ),
        settings=settings.for_environment(environment),
        broken=tuple(BrokenStack(one.file, one.stack, Problem(one.code, one.message), one.is_guess) for one in checkout.broken),
        paths=frozenset(checkout.paths),
        skipped=dict(checkout.skipped),
        unseen=dict(checkout.unseen),
        cluster_file=read_cluster_file(DictFiles(checkout.cluster_files)) if checkout.cluster_files else None,
    )


def _recipes_named_in(stack: StackSpec) -> dict[str, BuildRecipe]:
    """Return the builds of a checkout's stack. Only their platforms are known, and a plan needs no more."""
    recipes = {}
    for container in (service.task.container for service in stack.services):
        if inputs := unbuilt_inputs(container.image):
            recipes[inputs] = BuildRecipe(context="", dockerfile="", platform=container.platform)
    return recipes


def _source_warnings(
    source: Source, snapshot: SourceSnapshot, removals: Removals, gates: Sequence[Wait], *, is_merge: bool
) -> Iterator[WarningView]:
    if removals.held:
        message = f"the removal of {', '.join(removals.held)} would wait for approval: {removals.reason}"
        hint = f"once the commit is in the source, run `stackd sync {source.name} --approve-prune`"
        if removals.behind_refusals:
            hint = f"correct or delete the new stack; or, {hint}"
        yield WarningView(message=message, hint=hint)
    for one in snapshot.broken:
        message = f"the stack {one.name} would be skipped: {one.problem.position or one.file}: {one.problem.message}"
        message += "".join(f"; afterwards, {gate.describe()}" for gate in gates if gate.stack == one.name)
        yield WarningView(message=message, hint=one.problem.hint or "correct the stack file")
    for problem in snapshot.warnings:
        yield WarningView(
            message=f"{problem.position}: {problem.message}" if problem.position else problem.message, hint=problem.hint or ""
        )
    if is_merge and source.signers:
        yield WarningView(message="signatures are not checked for a merge that doesn't exist yet", hint="sign the merge commit")


def _hold_warnings(view: View, source: Source, commit: DeployCommit) -> Iterator[WarningView]:
    """Yield a warning for each stack whose change would not be deployed because it was rolled back."""
    held = without_held_stacks(view, commit).held
    for hold in holds_of(view, without_hold_of(source, commit.label)):
        if hold.stack in held:
            hint = f"change the stack, or run `{retry_command(source.name, hold)}`"
            yield WarningView(message=f"the stack {hold.stack} would stay rolled back", hint=hint)


def _deferrals(
    view: View, source: Source, decision: Decision, deployment: PreparedDeployment, request: PlanSourceRequest
) -> Iterator[str]:
    """Yield what the deployment of a commit has to wait for."""
    if source.suspension is not None:
        yield RESUMPTION.describe("the commit", source.name)
    code = deferral_code(source, deployment.command.label, deployment.command.content)
    if code and not (code == UNAPPROVED and request.approves):
        subject = "the source" if code == HELD else "the commit"
        yield awaited_by_deferred(source, code).describe(subject, source.name)
    status = view.source_statuses.get(source.name)
    if status is not None and status.known_tags is not None:
        for tag in status.known_tags.skipped:
            if tag.commit == deployment.command.label:
                yield f"the tag {tag.name} isn't deployed: {tag.skipped}"
    for wait in decision.verdict.waits:
        if wait.reason is WaitReason.BUILD:
            yield f"{wait.describe()}; once the commit is in the source, {build_hint(source)}"
        elif not _is_ended_by(request, wait):
            yield _describe_wait(wait, source.name)
    for wait in decision.verdict.later:
        if not _is_ended_by(request, wait):
            yield f"afterwards, {wait.describe()}"
    unapproved = {wait.stack for wait in decision.verdict.waits if wait.reason is WaitReason.APPROVAL}
    if code == UNAPPROVED:
        unapproved = {stack.name for stack in deployment.changed}
    for build in decision.selection.commit.builds:
        if build.stack in unapproved and build.state is BuildState.BUILT:
            image = build.images[-1]
            yield f"the approval covers the image {image.name} of {build.subject}, which {image.by} has built"


def _is_ended_by(request: PlanSourceRequest, wait: Wait) -> bool:
    """Return True if the approval for which a plan is shown ends this wait."""
    if wait.reason is WaitReason.APPROVAL:
        return request.approves
    if wait.reason is WaitReason.PROMOTION:
        return request.at_once and wait.trial is TrialState.HEALTHY
    if wait.reason is WaitReason.STACK:
        return request.at_once and bool(request.stacks)
    return request.at_once


def _describe_wait(wait: Wait, source: str) -> str:
    if wait.reason is WaitReason.APPROVAL:
        return APPROVAL.describe(wait.stack, source)
    if wait.reason is not WaitReason.WINDOW or wait.why:
        return wait.describe()
    return f"{wait.stack} is {WINDOW.state} ({rfc3339(wait.until) or 'never open'}); {WINDOW.hint(source)}"
