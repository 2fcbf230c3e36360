"""Judges what has served of a stack's current release, before a deployment replaces it (design/releases). No I/O.

Each service is judged by itself, so a stopped or broken neighbour hides nothing. One without a working version keeps what the
previous record has for it. So does the working half of an unfinished release, if a revert would have returned it.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from stackd.engine.outcome.revert_extent import Extent, Extents
from stackd.engine.outcome.staying_services import find_staying
from stackd.engine.slots.crash_loops import has_only_crashed
from stackd.engine.slots.jobs.runs import is_complete
from stackd.engine.slots.readiness import has_converged
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.model import Service, SpecRow
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest, manifest_of, mix_stacks
from stackd.engine.state.model.releases import Release, Served
from stackd.engine.state.releases.definitions import as_defined, has_definition
from stackd.engine.state.releases.history import served_before, since_creation
from stackd.engine.state.values import PreviousSpec, RevisionState
from stackd.engine.state.view import View
from stackd.engine.update.versions import has_worked
from stackd.spec.stack.digest import spec_digest


class Judgement(NamedTuple):
    """The record of what has served, with the definition and the specs of manual changes that it refers to."""

    served: Served
    stack: StackManifest
    specs: tuple[SpecRow, ...] = ()


def judge_release(view: View, history: Sequence[Release], extents: Extents) -> Judgement | None:
    """Return what has served of the last release in `history`, or None if its definition is not stored."""
    row = view.manifests.get(history[-1].manifest)
    return _Judge(view, history, row.stack).judge(extents) if row is not None else None


def is_changed_since_release(view: View, history: Sequence[Release]) -> bool:
    """Return True if a user has changed a stack whose last release worked, other than by scaling or rolling back a service.
    A rollback then returns to that release.
    """
    row = view.manifests.get(history[-1].manifest) if history else None
    return row is not None and _Judge(view, history, row.stack).is_changed_since_release()


class _Judge:
    """Compares the services of a stack with what its last release has `defined`, and with the previous record."""

    def __init__(self, view: View, history: Sequence[Release], defined: StackManifest) -> None:
        self._view = view
        self._history = history
        self._release = history[-1]
        self._defined = defined
        self._earlier = _previous_record(view, history)
        self._fallbacks: dict[str, ServiceManifest] = {}
        """The last version of each service that had worked before this release."""
        if self._earlier is not None:
            unproven = self._earlier.served.unproven
            self._fallbacks = {old.name: old for old in self._earlier.stack.services if old.name not in unproven}
        self._specs: list[SpecRow] = []

    def judge(self, extents: Extents) -> Judgement:
        unfinished_jobs = self._unfinished_jobs()
        untested = {dependency.service for job in unfinished_jobs for dependency in job.settings.depends_on}
        working: dict[str, ServiceManifest] = {}
        for wanted in self._defined.services:
            version = self._working_version(wanted)
            awaits_test = version == wanted and wanted.name in untested
            if version is not None and not awaits_test:
                working[wanted.name] = version
        is_target = not unfinished_jobs and self._have_changes_worked(working)
        if not is_target:  # jobs go with the programs that they were released for
            working = {name: version for name, version in working.items() if version.settings.mode not in JOB_MODES}
            on_trial = self._versions_on_trial(extents)
            working = {name: version for name, version in working.items() if version not in on_trial}
        versions = self._fallbacks | working
        crash_loops = tuple(wanted.name for wanted in self._defined.services if self._is_crash_loop(wanted, versions))
        completed_jobs = tuple(wanted.name for wanted in self._defined.services if self._has_completed(wanted))
        stack = self._stack_with(versions)
        if self._earlier is not None and stack is self._earlier.stack and stack is not self._defined:
            served = replace(self._earlier.served, is_target=False, crash_loops=crash_loops, completed_jobs=completed_jobs)
            return Judgement(served, stack)
        served = Served(
            manifest=self._release.manifest if stack is self._defined else manifest_of(stack).digest,
            is_target=is_target,
            unproven=tuple(service.name for service in stack.services if service.name not in versions),
            crash_loops=crash_loops,
            completed_jobs=completed_jobs,
        )
        return Judgement(served, stack, tuple(self._specs))

    def is_changed_since_release(self) -> bool:
        if self._release.state in (RevisionState.FAILED, RevisionState.ROLLED_BACK):
            return False
        is_changed = False
        for wanted in self._defined.services:
            service = self._service(wanted)
            if service is None or service.iteration or self._is_version(service, service.submitted, wanted):
                continue
            if self._has_fallen_back(wanted, self._working_version(wanted)):
                return False
            previous = service.previous
            has_served = previous is not None and not previous.is_unproven and self._is_version(service, previous, wanted)
            if not (has_served or self._release.has_worked):
                return False
            is_changed = True
        return is_changed

    def _service(self, wanted: ServiceManifest) -> Service | None:
        return self._view.service_named(f"{self._defined.name}_{wanted.name}")

    def _versions_on_trial(self, extents: Extents) -> list[ServiceManifest]:
        """Return the changes that stand or fall with the rest of a release, if that is replaced before it has a result."""
        revision = self._view.revisions.get(self._release.revision)
        if revision is None or not revision.may_revert or self._release.state is not RevisionState.ROLLING:
            return []
        if self._earlier is None or extents.of(revision, self._defined.name) is not Extent.WHOLE:
            return []
        changes = [wanted for wanted in self._defined.services if wanted not in self._earlier.stack.services]
        if revision.reverts:
            return changes
        staying = find_staying(self._view, self._defined, self._earlier.stack)
        return [wanted for wanted in changes if wanted.name not in staying]

    def _unfinished_jobs(self) -> list[Service]:
        """Return the migrations and smoke tests that the release has yet to pass."""
        if self._release.has_worked:
            return []
        services = filter(None, map(self._service, self._defined.services))
        jobs = (service for service in services if service.is_deployed_job and service.stop is None)
        return [job for job in jobs if job.next is not None or not is_complete(self._view, job)]

    def _has_completed(self, wanted: ServiceManifest) -> bool:
        """Return True if the release has run a job, such as a migration, to its end."""
        job = self._service(wanted)
        if job is None or not job.is_deployed_job or job.revision != self._release.revision:
            return False
        return job.next is None and job.current_skip is None and is_complete(self._view, job)

    def _working_version(self, wanted: ServiceManifest) -> ServiceManifest | None:
        """Return the last version of a service that has worked during this release, or None."""
        service = self._service(wanted)
        if service is None:
            return wanted if self._release.has_worked else None
        if service.iteration:
            return wanted if service.stop is None or self._release.has_worked else None
        is_as_released = self._is_version(service, service.submitted, wanted)
        if is_as_released and service.next is not None:
            return None  # its turn never came
        if self._works(service, wanted):
            return self._as_manifest(service, service, wanted)
        previous = service.previous
        if previous is None or previous.is_unproven:
            return None
        if not is_as_released:
            return self._as_manifest(service, previous, wanted)
        was_restarted = previous.spec != service.spec and self._is_version(service, previous, wanted)
        return wanted if was_restarted else None

    def _works(self, service: Service, wanted: ServiceManifest) -> bool:
        view = self._view
        if has_only_crashed(view, service):
            return False
        if self._release.has_worked and self._is_version(service, service, wanted):
            return True
        if has_converged(view, service):
            return service.settings == wanted.settings or has_worked(view, service)
        # Tasks that were running already say nothing about a change of the settings alone, such as a new port.
        previous = service.previous
        is_settings_change = previous is not None and previous.spec == service.spec
        return not is_settings_change and has_worked(view, service)

    def _is_version(self, service: Service, version: Service | PreviousSpec, wanted: ServiceManifest) -> bool:
        """Return True if a `version` of a service is the definition `wanted`. Scaling makes no other version."""
        settings = replace(version.settings, replicas=wanted.settings.replicas)
        return has_definition(self._view, replace(service, spec=version.spec, settings=settings, next=None), wanted)

    def _as_manifest(self, service: Service, version: Service | PreviousSpec, wanted: ServiceManifest) -> ServiceManifest:
        """Return a version in the form of a definition, which doesn't fix the content of external secrets."""
        for known in (wanted, self._fallbacks.get(wanted.name)):
            if known is not None and self._is_version(service, version, known):
                return known
        spec = as_defined(spec_of(self._view, version.spec), spec_of(self._view, wanted.spec))
        row = SpecRow(digest=spec_digest(spec), spec=spec)
        self._specs.append(row)
        return replace(wanted, spec=row.digest, settings=version.settings)

    def _has_fallen_back(self, wanted: ServiceManifest, version: ServiceManifest | None) -> bool:
        fallback = self._fallbacks.get(wanted.name)
        return fallback != wanted and version in (None, fallback)

    def _have_changes_worked(self, working: Mapping[str, ServiceManifest]) -> bool:
        """Return True if the services that the release changed have worked. A stopped one counts neither way."""
        lacking = [wanted for wanted in self._defined.services if self._has_fallen_back(wanted, working.get(wanted.name))]
        if not lacking:
            return True
        before = self._view.manifests.get(self._history[-2].manifest) if len(self._history) > 1 else None
        changed = [wanted for wanted in self._defined.services if before is None or wanted not in before.stack.services]
        for wanted in lacking:
            service = self._service(wanted)
            is_stopped = service is not None and service.stop is not None
            if wanted in changed and not is_stopped and self._earlier is not None:
                return False
        return any(wanted not in lacking and wanted.settings.mode not in JOB_MODES for wanted in changed)

    def _is_crash_loop(self, wanted: ServiceManifest, versions: Mapping[str, ServiceManifest]) -> bool:
        service = self._service(wanted)
        if service is None or versions.get(wanted.name) == wanted:
            return False
        return self._is_version(service, service, wanted) and has_only_crashed(self._view, service)

    def _stack_with(self, versions: Mapping[str, ServiceManifest]) -> StackManifest:
        """Return the stack with these versions of its services, or the previous record if they add nothing or don't fit."""
        earlier = self._earlier.stack if self._earlier is not None else self._defined
        services = {wanted.name: versions.get(wanted.name, wanted) for wanted in self._defined.services}
        failed_additions = services.keys() - versions.keys() - {old.name for old in earlier.services}
        if failed_additions:  # they may have replaced the services that the release removed
            services = self._fallbacks | {name: new for name, new in services.items() if name not in failed_additions}
        if tuple(services.values()) == self._defined.services:
            return self._defined
        required = {need.service for service in services.values() for need in service.settings.depends_on if need.required}
        is_all_earlier = all(service in earlier.services for service in services.values())
        if is_all_earlier or not required <= services.keys():
            return earlier
        return mix_stacks(self._defined, earlier, services.values())


def _previous_record(view: View, history: Sequence[Release]) -> Judgement | None:
    for _, served in served_before(since_creation(view, history)):
        if (row := view.manifests.get(served.manifest)) is not None:
            return Judgement(served, row.stack)
    return None
