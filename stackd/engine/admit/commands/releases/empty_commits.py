"""Decides which stacks an empty commit retries. `holds.returning_stacks` is the caller.

After an automatic rollback, a user can push `git commit --allow-empty` to try the same files again. Only automatically
reverted stacks are retried, not stacks that a user has rolled back. If the stored releases show that a migration of one of the
reverted stacks didn't complete, no stack is retried.
"""

from __future__ import annotations

from stackd.engine.admit.commands.services.job_versions import completed_spec
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.model import Source
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.model.releases import StackHold
from stackd.engine.state.view import View


def retried_stacks(view: View, source: Source, commit: str) -> set[str]:
    """Return the failed stacks that an empty commit retries. `commit` is the reverted commit, not the empty commit.

    A hold with `returns_with` belongs to a stack that was reverted only because other stacks failed. That stack is left out
    here: the caller lets it be deployed again once all those other stacks are retried or repaired.
    """
    holds = [hold for hold in source.held_stacks if hold.commit == commit and hold.is_automatic]
    if any(_has_failed_migration(view, hold) for hold in holds):
        return set()
    return {hold.stack for hold in holds if not hold.returns_with}


def _has_failed_migration(view: View, hold: StackHold) -> bool:
    """Return True if a migration of the rejected release didn't complete. It may have left the data half changed.

    The rejected release supplies the names of the migrations, and the current jobs tell how their last real run ended. A revert
    restores a job's old version without running it, so the job still has the result from before the revert.
    """
    release = view.releases.get(f"{hold.stack}/{hold.release}")
    if release is None:
        return False
    manifest = view.manifests.get(release.manifest)
    if manifest is None:
        return False
    for name in _migrations(manifest.stack):
        job = view.service_named(name)
        if job is not None and not completed_spec(view, job):
            return True
        if release.cause is not None and release.cause.service == name:  # the revert may have removed the job
            return True
    return False


def _migrations(stack: StackManifest) -> list[str]:
    """Return the full names of the jobs that deploying a stack runs, other than smoke tests."""
    awaited = {dependency.service for service in stack.services for dependency in service.settings.depends_on}
    # A job with `settings.run` runs on a schedule or by hand, and not as part of a deployment.
    jobs = (job for job in stack.services if job.settings.mode in JOB_MODES and job.settings.run is None)
    # A job counts as a migration if a service depends on it, or if it runs only when its own definition changes. The remaining
    # jobs, which run on each deployment and have no dependents, count as smoke tests.
    return [f"{stack.name}_{job.name}" for job in jobs if job.name in awaited or not job.settings.each_deploy]
