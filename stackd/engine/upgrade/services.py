"""Converts services and their updates, so that each keeps running as it does."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.base.time import Instant
from stackd.engine.admit.commands.services.updates import keep_force
from stackd.engine.slots.slots import node_matches
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.local_builds import local_image_ids, with_undone_builds
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.definitions import has_definition
from stackd.engine.state.services.executor_choice import PER_NODE, has_command
from stackd.engine.state.values import ROLLBACK_STATES, NextVersion, RevisionState
from stackd.engine.state.view import View
from stackd.engine.upgrade.conversion import Conversion, is_below, storing
from stackd.spec.names import scoped
from stackd.spec.stack import CONTAINER, DOCKER, PROCESS

_STORED_EXECUTORS_LEVEL = 12


def convert_services(view: View) -> Iterator[Conversion]:
    """Store each service's default executor and undone builds where they are only implied."""
    for service in view.services.values():
        yield partial(_convert_service, service)


def _convert_service(service: Service, draft: Draft) -> None:
    if not service.default_executor and is_below(draft, _STORED_EXECUTORS_LEVEL):
        service = replace(service, default_executor=_observed_executor(draft, service))
    if service.undone_builds is None and (undone := local_image_ids(draft, _later_specs(draft, service))):
        service = with_undone_builds(service, undone)
    draft.put(service)


def _observed_executor(view: View, service: Service) -> str:
    """Return the executor that matches how a service runs on the current nodes, or PER_NODE if they differ in that."""
    row = view.specs.get(service.submitted.spec)
    if row is None or not has_command(row.spec) or row.spec.executor in (CONTAINER, DOCKER):
        return CONTAINER
    nodes = [status for status in view.node_statuses.values() if status.description.hostname]
    # A node whose Docker Engine is unreachable lists no executor.
    without_docker = [status.id for status in nodes if PROCESS in status.description.executors]
    if not nodes:
        return PER_NODE
    if len(without_docker) == len(nodes):
        return PROCESS
    if any(node_matches(view, row.spec, node_id) for node_id in without_docker):
        return PER_NODE
    return CONTAINER


def _later_specs(view: View, service: Service) -> list[SpecDigest]:
    """Return what a service has had after its present local build. That shows the rollbacks which stackd 1.3 didn't record."""
    present = local_image_ids(view, [service.spec])
    if not present:
        return []
    later = []
    rollout = view.rollouts.get(service.id)
    if service.previous is not None and rollout is not None and rollout.state in ROLLBACK_STATES:
        later.append(service.previous.spec)
    released = list(_released_specs(view, service))
    for index, spec in enumerate(released):
        if local_image_ids(view, [spec]) == present:
            return later + released[:index]
    return later


def _released_specs(view: View, service: Service) -> Iterator[SpecDigest]:
    """Yield a service's spec in each release that was no rollback, newest first."""
    for release in reversed(view.stored_releases(service.stack)):
        row = view.manifests.get(release.manifest)
        if row is not None and not release.restores:
            yield from (wanted.spec for wanted in row.stack.services if scoped(service.stack, wanted.name) == service.name)


def drop_early_proofs(view: View) -> Iterator[Conversion]:
    """Have the updates prove their versions again for which stackd 1.1 has stored that time in advance."""
    for rollout in view.rollouts.values():
        if rollout.proven_at > view.now:
            yield storing(replace(rollout, proven_at=Instant(0)))


def restore_jobs_left_by_rollbacks(view: View) -> Iterator[Conversion]:
    """Queue the restored definition, without a run, for each job that a rollback below feature level 7 has left as it was.

    Otherwise the next deployment of the restored stack would count as a change of the job, and run the old migration.
    """
    latest: dict[str, Revision] = {}
    for revision in sorted(view.revisions.values(), key=lambda row: (row.created_at, row.id)):
        latest |= dict.fromkeys(revision.stacks, revision)
    rollbacks = {revision.id: revision for revision in latest.values() if _is_old_rollback(revision)}
    for rollback in rollbacks.values():
        for row in filter(None, map(view.manifests.get, rollback.manifests)):
            if latest.get(row.stack.name) is not rollback:
                continue
            for wanted in row.stack.services:
                job = view.service_named(scoped(row.stack.name, wanted.name))
                if job is not None and job.updated_at < rollback.created_at and _was_left(view, job, wanted):
                    yield partial(_queue_without_run, job, wanted)


def _is_old_rollback(revision: Revision) -> bool:
    return revision.kind.is_rollback and revision.state is RevisionState.CONVERGED and not revision.has_outcomes


def _was_left(view: View, job: Service, wanted: ServiceManifest) -> bool:
    return job.is_deployed_job and not job.removing and job.next is None and not has_definition(view, job, wanted)


def _queue_without_run(job: Service, wanted: ServiceManifest, draft: Draft) -> None:
    version = NextVersion(
        spec=keep_force(draft, job, wanted.spec),
        settings=wanted.settings,
        spec_version=draft.next_version,
        at=draft.now,
        allowed=job.allowed,
        skips_run=True,
    )
    draft.put(replace(job, next=version, version=draft.next_version))
