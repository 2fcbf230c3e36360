"""Writes the stacks and services of a deployment that `deploy` has checked, and builds its record for the history."""

from __future__ import annotations

import enum
from collections.abc import Collection

import msgspec

from stackd.base.ids import RevisionId, ServiceId, SpecDigest
from stackd.engine.admit.commands.releases.changed_keys import ChangeCollector
from stackd.engine.admit.commands.releases.previews import preview_after
from stackd.engine.admit.commands.releases.records import ends_reinstatement, forget_unrelated_releases
from stackd.engine.admit.commands.releases.removal import drop_stack
from stackd.engine.admit.commands.services.content_updates import update_content_users
from stackd.engine.admit.commands.services.job_versions import completed_spec, decide_run, was_left_by_rollback
from stackd.engine.admit.commands.services.queued_updates import may_wait, would_interrupt_job
from stackd.engine.admit.commands.services.stack_objects import StackObjects, check_networks, with_contents
from stackd.engine.admit.commands.services.updates import change_service, drop_service, existing_spec
from stackd.engine.admit.commands.sources.promotion import inherited_problem
from stackd.engine.admit.commands.volumes.checkpoints import CheckpointRequest
from stackd.engine.admit.inputs import ApplyStacks, DeployRevision, RepairStacks, RestoreStacks
from stackd.engine.admit.policy.docker_socket import with_docker_socket
from stackd.engine.admit.policy.host_policy import HostAccessChecker
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.slots.jobs.attempts import is_protected
from stackd.engine.slots.jobs.runs import is_complete
from stackd.engine.state.dirty import JOB_MODES, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.local_builds import before_rollback
from stackd.engine.state.model import Revision, Service, SpecRow, Stack
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model.runs import DEPLOYED_RUNS_LEVEL
from stackd.engine.state.releases.definitions import is_same_version
from stackd.engine.state.releases.history import lacks_migrations, release_histories
from stackd.engine.state.releases.records import releases_that_served, releases_with
from stackd.engine.state.values import SYSTEM, NextVersion, RevisionState
from stackd.engine.state.volumes.stack_data import record_drill_schedule, stack_data
from stackd.engine.update.versions import without_unproven_target
from stackd.spec.stack import ServiceSettings
from stackd.spec.stack.digest import spec_digest


def _may_repair(service: Service | None, wanted: ServiceManifest) -> bool:
    """Return True if a service is deployed although its stack has to wait: it was changed by hand, and no job runs."""
    runs_job = wanted.settings.mode in JOB_MODES and wanted.settings.run is None
    return not runs_job and (service is None or service.override)


class _JobRollback(enum.Enum):
    """The alternatives to running a job in a rollback: its effects remain, and an older version may not handle them."""

    RESTORE = enum.auto()
    """It gets the earlier definition, which counts as completed."""
    LEAVE = enum.auto()
    """It keeps its definition and its result, and loses a queued version."""


class DeploymentWriter:
    """Writes one deployment to the state. `written` lists the created or changed services, and `services` all to reconcile."""

    def __init__(self, draft: Draft, dirty: Dirty, given: DeployRevision) -> None:
        self._draft = draft
        self._dirty = dirty
        self._given = given
        self.revision_id = given.revision if isinstance(given, RepairStacks) else RevisionId(draft.new_id())
        self.rights = HostAccessChecker(draft, given.principal, given.role)
        self.services: list[ServiceId] = []
        self.written: list[Service] = []
        self.removed: list[Service] = []
        self.protected: set[ServiceId] = set()
        """The jobs that must not be interrupted. They are found first, because the deployment may change what awaits them."""
        self.touched: set[str] = set()
        """The stacks in which anything was written."""
        self._checkpoint: CheckpointRequest
        self._objects = StackObjects(draft, dirty, given)
        self._changed_objects: set[str] = set()
        self._changes = ChangeCollector(given.places)
        self._keys = {one.stack: one for one in given.ignored_keys}
        self._histories = release_histories(draft, given.stack_names if given.is_rollback else ())
        self._restores_data = isinstance(given, RestoreStacks) and bool(given.data_rollback)
        self._reinstates = isinstance(given, RestoreStacks) and given.reinstates
        self._skips_jobs = False
        """True while a stack is rolled back, unless its data no longer has the migrations of the target."""
        self._has_run_before = False
        """True if that target had worked. Its services need not wait for their dependencies."""

    def put_objects(self, manifest: StackManifest) -> None:
        """Write a stack's networks, configs and secrets. This happens before any service is written, because other stacks may
        use them with `external: true`.
        """
        if self._objects.put(manifest):
            self._changed_objects.add(manifest.name)

    def update_content_users(self) -> None:
        """Update the services of stacks outside this deployment that use a config or secret whose content the deployment
        changed.

        The deployed stacks get the new content from their own definitions, and may have to wait for their dependencies.
        """
        own = set(self._given.stack_names)
        update_content_users(self._draft, self._dirty, self._objects.renewed, self._given.principal, but=own)

    def put_stack(self, manifest: StackManifest) -> None:
        draft = self._draft
        self._protect_jobs(manifest.name)
        if (history := self._histories.get(manifest.name)) is not None:
            mixture = self._given.mixture_of(manifest.name)
            target = manifest if mixture is None else mixture.origin
            same = releases_with(draft, history, target)
            self._skips_jobs = self._restores_data or not lacks_migrations(history, same)
            has_worked = any(release.has_worked for release in same) or bool(releases_that_served(draft, history, target))
            self._has_run_before = self._skips_jobs and (has_worked or self._reinstates)
        self._checkpoint = CheckpointRequest(draft, manifest, is_rollback=self._skips_jobs or self._restores_data)
        restored = self._restore_serving(manifest)
        present = {row.name: row for row in draft.services_of_stack(manifest.name) if not row.removing}
        is_deferred = self._given.leaves(manifest.name)
        is_retry = ends_reinstatement(self._given, draft.stored_releases(manifest.name))
        wrote = restored or is_retry or manifest.name in self._changed_objects
        for one in manifest.services:
            name = self._name_of(manifest.name, one.name, present)
            service = present.pop(name, None)
            if is_deferred and not _may_repair(service, one):
                continue
            one = self._resolved(manifest, one, service)
            if service is not None and service.settings.mode is not one.settings.mode:
                self._drop(service, "the service is recreated because its mode changed")
                service = None
            wrote = self._put_service(manifest, one, service, name) or wrote
        if not is_deferred:
            self._rerun_jobs(manifest, is_retry=is_retry)
        for service in present.values():
            self._drop(service, "removed from the stack file")
            wrote = True
        wrote = self._objects.drop_unlisted(manifest) or wrote
        self._put_stack_row(manifest, wrote)
        self._checkpoint.store(self._dirty, self.revision_id)
        record_drill_schedule(draft, manifest.name)

    def _protect_jobs(self, stack: str) -> None:
        self.protected.update(row.id for row in self._draft.services_of_stack(stack) if is_protected(self._draft, row))

    def _restore_serving(self, manifest: StackManifest) -> bool:
        """Cancel the removal of services that are back in the stack file and were still serving or finishing, so that their
        tasks keep running. Return True if there are any.
        """
        names = {f"{manifest.name}_{one.name}" for one in manifest.services}
        found = [row for row in self._draft.services_of_stack(manifest.name) if row.keeps_serving and row.name in names]
        found = list({row.name: row for row in found if self._draft.service_named(row.name) is None}.values())
        for row in found:
            version, revision = self._draft.next_version, self.revision_id
            restored = msgspec.structs.replace(row, removing=False, keeps_serving=False, version=version, revision=revision)
            self._draft.put(restored, "added to the stack again")
            self._changes.created(row.name)
            self.services.append(row.id)
        return bool(found)

    def _name_of(self, stack: str, key: str, present: Collection[str]) -> str:
        """Return the full name of the service defined under `key` in a stack file. A standalone service keeps its short
        name.
        """
        scoped = f"{stack}_{key}"
        is_created_alone = isinstance(self._given, ApplyStacks) and self._given.alone
        is_standalone = key == stack and (is_created_alone or (stack in present and scoped not in present))
        return stack if is_standalone else scoped

    def _rerun_jobs(self, manifest: StackManifest, *, is_retry: bool) -> None:
        """Start a new iteration of the unchanged jobs that are configured to run on every deployment."""
        changed = {service.id for service in self.written if service.stack == manifest.name}
        if self._skips_jobs or not (changed or is_retry):
            return
        for one in manifest.services:
            service = self._draft.service_named(f"{manifest.name}_{one.name}")
            if service is None or not (service.iteration and one.settings.each_deploy) or service.id in changed:
                continue
            version, latest = self._draft.next_version, service.submitted
            queued = NextVersion(
                spec=latest.spec, settings=latest.settings, spec_version=version, at=self._draft.now, allowed=latest.allowed
            )
            again = msgspec.structs.replace(service, revision=self.revision_id, version=version)
            if service.next is not None or self._would_interrupt_job(service, queued):
                again = msgspec.structs.replace(again, next=queued)
            else:
                again = msgspec.structs.replace(
                    again, iteration=service.iteration + 1, spec_version=version, updated_at=self._draft.now
                )
            self._draft.put(again, "the job runs on every deployment of its stack")
            self.services.append(again.id)
            self.written.append(again)

    def _drop(self, service: Service, why: str) -> None:
        drop_service(self._draft, self._dirty, service, why)
        self.removed.append(service)
        self._changes.removed(service.name)
        self._draft.event(
            "service.removing",
            service.name,
            why,
            stack=service.stack,
            principal=self._given.principal,
            revision=self.revision_id,
        )

    def _emit_event(self, kind: str, subject: str, message: str, stack: str) -> None:
        principal, revision = self._given.principal, self.revision_id
        self._draft.event(kind, subject, message, stack=stack, principal=principal, revision=revision)

    def _resolved(self, stack: StackManifest, one: ServiceManifest, present: Service | None) -> ServiceManifest:
        """Return the service manifest with its external configs and secrets resolved to their current content.

        Raises Refusal if the service uses a network that does not exist.
        """
        draft, name = self._draft, f"{stack.name}_{one.name}"
        spec = existing_spec(draft, one.spec)
        check_networks(draft, name, spec)
        resolved = with_docker_socket(draft, with_contents(draft, name, spec), one.settings, present)
        if resolved == spec:
            return one
        digest = spec_digest(resolved)
        if digest not in draft.specs:
            draft.put(SpecRow(digest=digest, spec=resolved, staged_at=draft.now))
        return msgspec.structs.replace(one, spec=digest)

    def _put_stack_row(self, manifest: StackManifest, wrote: bool) -> None:
        draft, present = self._draft, self._draft.stacks.get(manifest.name)
        keys = self._keys.get(manifest.name)
        ignored_keys = keys.ignored if keys else present.ignored_keys if present else None
        external = keys.external_volumes if keys else present.external_volumes if present else ()
        loose_pins = keys.loose_pins if keys else present.loose_pins if present else ()
        environment = self._given.environment.name if self._given.environment else present.environment if present else ""
        suffix = self._given.environment.suffix if self._given.environment else present.suffix if present else ""
        preview = preview_after(draft, self._given, manifest, present)
        if present is not None and present.owner == manifest.owner and not wrote:
            present = msgspec.structs.replace(
                present, ignored_keys=ignored_keys, external_volumes=external, loose_pins=loose_pins
            )
            draft.put(msgspec.structs.replace(present, environment=environment, preview=preview, suffix=suffix))
            return
        self.touched.add(manifest.name)
        if present is None:
            forget_unrelated_releases(draft, manifest, is_preview=preview is not None)
        draft.put(
            Stack(
                name=manifest.name,
                owner=manifest.owner,
                created_at=present.created_at if present else draft.now,
                updated_at=draft.now,
                version=draft.next_version,
                revision=self.revision_id,
                ignored_keys=ignored_keys,
                external_volumes=external,
                loose_pins=loose_pins,
                environment=environment,
                preview=preview,
                suffix=suffix,
                stop=present.stop if present else None,
                data=stack_data(draft, manifest.name),
                repositories=present.repositories if present else (),
                held_redirects=present.held_redirects if present else (),
                release_check=present.release_check if present else None,
                built_services=present.built_services if present else (),
            )
        )
        kind = "stack.changed" if present else "stack.created"
        message = f"{self._given.label}: {self._given.subject}" if self._given.subject else self._given.label
        self._emit_event(kind, manifest.name, message, manifest.name)

    def _put_service(self, stack: StackManifest, one: ServiceManifest, service: Service | None, name: str) -> bool:
        """Create or update one service. Return True if anything was written."""
        wanted = existing_spec(self._draft, one.spec)
        allowed = self.rights.grant(stack.name, name, wanted, service, source=stack.owner.source)
        if service is not None and isinstance(self._given, RestoreStacks):
            service = before_rollback(self._draft, service, one.spec)
        job_rollback = self._job_rollback(stack, service, one)
        if service is None:
            service = self._create(stack, one, allowed, name)
        elif job_rollback is _JobRollback.RESTORE:
            self._restore_job(service, one, allowed)
            return True
        elif job_rollback is _JobRollback.LEAVE:
            self._draft.put(msgspec.structs.replace(service, next=None))
            self.services += [service.id] if service.next is not None else []
            return service.next is not None
        else:
            unchanged = self._if_unchanged(service, self._keep_force(service, one.spec), one.settings, allowed)
            if unchanged is not None:
                if self._given.is_rollback and self._given.principal == SYSTEM and current_rollback(self._draft, service):
                    unchanged = without_unproven_target(unchanged)  # a second rollback would restore the reverted release
                if service == unchanged:
                    return False
                self.services.append(service.id)
                self._draft.put(unchanged)
                return True
            before, service = service, self._change(service, one, allowed)
            self._changes.updated(self._draft, before.submitted, service.submitted)
        self.services.append(service.id)
        self.written.append(service)
        return True

    def _job_rollback(self, stack: StackManifest, job: Service | None, one: ServiceManifest) -> _JobRollback | None:
        """Decide what a rollback does to a deployed job, or return None if the service is deployed as usual."""
        draft = self._draft
        if job is None or not job.iteration or (job.is_triggered and one.settings.run):
            return None
        if not self._skips_jobs:
            return _JobRollback.RESTORE if was_left_by_rollback(draft, job, stack, one) else None
        if (self._keep_force(job, one.spec), one.settings) == (job.spec, job.settings) and not (
            one.settings.each_deploy and not is_complete(draft, job)  # that run is for the release which is undone
        ):
            return _JobRollback.LEAVE
        if self._has_run_before or completed_spec(draft, job):
            return _JobRollback.RESTORE if draft.supports(DEPLOYED_RUNS_LEVEL) else _JobRollback.LEAVE
        return _JobRollback.LEAVE if job.next is None and job.current_skip is None else None

    def _restore_job(self, job: Service, one: ServiceManifest, allowed: tuple[str, ...]) -> None:
        """Give a job an earlier definition without running it. The rollback's result doesn't wait for a running attempt."""
        restored = self._change(job, one, allowed, skips_run=True)
        self._changes.updated(self._draft, job.submitted, restored.submitted)
        self.services.append(job.id)
        if restored.next is None:
            self.written.append(restored)
        else:
            self._draft.put(msgspec.structs.replace(restored, revision=job.revision))

    def _would_interrupt_job(self, service: Service, version: NextVersion) -> bool:
        return would_interrupt_job(self._draft, service, version, is_protected=service.id in self.protected)

    def _if_unchanged(
        self, service: Service, spec: SpecDigest, settings: ServiceSettings, allowed: tuple[str, ...]
    ) -> Service | None:
        """Return the service with its "changed manually" flag cleared if its current or queued version already has the given
        spec and settings. Return None if the service needs an update.
        """
        version = service.next
        if version is not None and spec == version.spec and is_same_version(version.settings, settings):
            version = msgspec.structs.replace(version, settings=settings, allowed=allowed)
            return msgspec.structs.replace(service, override=False, next=version)
        if spec == service.spec and is_same_version(service.settings, settings):
            return msgspec.structs.replace(service, override=False, settings=settings, allowed=allowed, next=None)
        return None

    def _change(self, service: Service, one: ServiceManifest, allowed: tuple[str, ...], *, skips_run: bool = False) -> Service:
        """Apply a new version of a service, or queue it if it may have to wait for a job or the services in its `depends_on`.

        The dependencies are checked later, once the whole deployment has been written.
        """
        draft, spec = self._draft, self._keep_force(service, one.spec)
        if not self._given.is_rollback:
            service = msgspec.structs.replace(service, knows_drain_order=True)
        version = NextVersion(
            spec=spec,
            settings=one.settings,
            spec_version=draft.next_version,
            at=draft.now,
            allowed=allowed,
            skips_run=skips_run,
        )
        awaits_snapshot = spec != service.spec and self._checkpoint.add_change(service.name)
        is_held = awaits_snapshot and not service.iteration  # a job takes its version at once, and its tasks wait
        if (
            is_held
            or self._would_interrupt_job(service, version)
            or (not self._has_run_before and may_wait(draft, service, version))
        ):
            service = msgspec.structs.replace(
                service, next=version, revision=self.revision_id, override=False, version=draft.next_version
            )
            draft.put(service)
            return service
        changed = change_service(
            draft,
            self._dirty,
            msgspec.structs.replace(service, next=None),
            spec,
            one.settings,
            principal=self._given.principal,
            is_revert=self._given.is_rollback,
            revision=self.revision_id,
            override=False,
            allowed=allowed,
        )
        return decide_run(draft, service, changed, skips_run=skips_run)

    def _keep_force(self, service: Service, wanted: SpecDigest) -> SpecDigest:
        """Return the digest of the spec to deploy: `wanted`, or the service's current spec if the two differ only in the
        force-update counter. Redeploying after a forced update then replaces no tasks.
        """
        if wanted == service.spec:
            return wanted
        present = existing_spec(self._draft, service.spec)
        forced = msgspec.structs.replace(existing_spec(self._draft, wanted), force=present.force)
        return service.spec if forced == present else wanted

    def _create(self, stack: StackManifest, one: ServiceManifest, allowed: tuple[str, ...], name: str) -> Service:
        draft = self._draft
        service = Service(
            id=ServiceId(draft.new_id()),
            stack=stack.name,
            name=name,
            spec=one.spec,
            settings=one.settings,
            created_at=draft.now,
            updated_at=draft.now,
            version=draft.next_version,
            spec_version=draft.next_version,
            revision=self.revision_id,
            iteration=int(one.settings.mode in JOB_MODES),
            stop=row.stop if (row := draft.stacks.get(stack.name)) else None,
            knows_drain_order=True,
            allowed=allowed,
        )
        draft.put(service, "added to the stack")
        self._checkpoint.add_change(name)
        self._changes.created(service.name)
        self._emit_event("service.created", service.name, "created", stack.name)
        if self._has_run_before and stack.name in draft.stacks and draft.supports(DEPLOYED_RUNS_LEVEL):
            return decide_run(draft, service, service, skips_run=True)  # a job that the undone release had renamed or removed
        return service

    def prune_stack(self, name: str) -> None:
        """Remove a stack whose file was deleted from the git repository or directory being deployed, unless the stack now
        belongs to another source.
        """
        stack = self._draft.stacks.get(name)
        if stack is not None and stack.owner.source == self._given.source:
            self.touched.add(name)
            self._protect_jobs(name)
            for service in self._draft.services_of_stack(name):
                if not service.removing:
                    self.removed.append(service)
                    self._changes.removed(service.name)
            drop_stack(self._draft, self._dirty, stack, "the stack was removed from its source", self._given.principal)

    def revision(self) -> Revision:
        given = self._given
        rows = filter(None, map(self._draft.stacks.get, given.stack_names))
        return Revision(
            id=self.revision_id,
            source=given.source,
            label=given.label,
            state=RevisionState.ROLLING,
            created_at=self._draft.now,
            stacks=given.stack_names,
            services=tuple(service.id for service in self.written),
            author=given.author,
            subject=given.subject,
            principal=given.principal,
            changes=self._changes.kept,
            unlisted=self._changes.unlisted,
            reverts=given.reverts,
            problem=inherited_problem(self._draft, given.source),
            is_preview=any(row.preview is not None for row in rows),
        )
