"""What a team does around a failed release: commits that change nothing, repeated jobs, changes by hand, and two stacks."""

import json
from functools import partial

from stackd.api.control.releases import PREVIEW_STACK_ROLLBACK, RollbackStackRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, Refused
from tests.explore.operations import (
    NO_TIMEOUT,
    accepted,
    commit,
    deploy,
    is_window_open,
    operation,
    push,
    release,
    roll_back_in_vain,
)
from tests.explore.shapes import DATABASE_LAYOUTS, NEIGHBOUR, SOURCE, STACK, STAGING, WEB, Build

FAULT_SECONDS = 10
RECOVERY_SECONDS = 30

CRASH_LOOP_SECONDS = 50
"""Enough for four crashes of a build that outlasts the monitor period."""


def _uses_git(run):
    return not run.shape.is_applied


def _has_history(run):
    return len(run.commits) > 1


def listed_operation(name, when=lambda run: True):
    """Register an operation that only the shapes which list it offer."""
    return operation(name, lambda run: name in run.shape.triples and when(run))


# Commits and jobs that change no stack


@operation("readme", _uses_git)
async def commit_readme(run):
    run.other_files["README.md"] = f"Edition {len(run.commits)}"
    push(run, run.release)
    await deploy(run)


@operation("empty", _uses_git)
async def commit_nothing(run):
    push(run, run.release)
    await deploy(run)


@operation("redeploy", _has_history)
async def repeat_job(run):
    run.notify("requested_again")
    if run.shape.is_applied:
        run.rejected.clear()
    await deploy(run)


@operation("retry", _has_history)
async def retry(run):
    """Retry the newest commit. If that changed no stack, it covers all but those that a person has rolled back."""
    stacks = run.pushes[run.newest_commit].stacks
    if run.shape.is_applied:
        stacks = run.shape.stacks
    stacks = stacks or [stack for stack in run.shape.stacks if stack not in run.rejected]
    if run.shape.gate == "window" and not is_window_open(run):
        run.admitted = ""
    run.notify("requested_again")
    if not run.shape.has_staging:  # otherwise the job is staging's
        run.notify("retried", stacks)
        if STACK in run.rejected and run.release.build.kind != "unbuildable":  # it has its image now, and goes with the others
            run.pushes[run.newest_commit] = run.pushes[run.newest_commit]._replace(late=())
        for stack in stacks:
            run.rejected.pop(stack, None)
    await deploy(run, "--retry")


@listed_operation("staging-only")
async def commit_staging_overlay(run):
    """Change only a file that production doesn't read."""
    overlay = {"services": {"web": {"deploy": {"labels": {"note": str(len(run.commits))}}}}}
    run.other_files[f"{STACK}/stack.{STAGING}.yaml"] = json.dumps(overlay)
    push(run, run.release)
    run.pushes[run.newest_commit] = run.pushes[run.newest_commit]._replace(overlays=(STACK,))
    await deploy(run)


# Changes by hand


async def _is_reverted(run, stack):
    try:
        return (await run.world.call(PREVIEW_STACK_ROLLBACK, RollbackStackRequest(stack=stack))).is_reverted
    except NotFound, Refused:
        return False


@operation("stack-rollback", _has_history)
async def roll_back_stack(run):
    if await _is_reverted(run, STACK):
        await roll_back_in_vain(run, STACK)
        return
    run.notify("rolling_back", None)
    await accepted(run, "rollback", STACK, "--yes", *NO_TIMEOUT, deploys_to=SOURCE)
    run.rejected[STACK] = run.release
    run.is_paused = False


async def update_service(run, kind):
    build = Build(run.next_number(), kind)
    run.manual_builds.append(build)
    run.notify("updating", build)
    run.has_drift = True
    await accepted(
        run, "service", "update", WEB, "--image", run.world.program("web", build)["image"], "--override", *NO_TIMEOUT
    )


listed_operation("update-good")(partial(update_service, kind="good"))
listed_operation("update-crash")(partial(update_service, kind="crash"))


@listed_operation("sync", lambda run: run.has_drift)
async def undo_drift(run):
    await deploy(run)


@listed_operation("scale-by-hand")
async def scale_by_hand(run):
    run.notify("scaling")
    run.has_drift = True
    await accepted(run, "service", "scale", f"{WEB}={run.world.replicas_of(WEB) + 1}", "--override", *NO_TIMEOUT)


@listed_operation("stop-worker", lambda run: run.running("worker") and not run.is_worker_stopped)
async def stop_worker(run):
    await accepted(run, "stop", f"{STACK}_{run.release.worker_name}", *NO_TIMEOUT)
    run.is_worker_stopped = True


# Failures


@operation("shared-crash", lambda run: run.shape.has_proxy or "shared-crash" in run.shape.triples)
async def release_image_that_only_the_worker_can_run(run):
    number = run.next_number()
    await commit(run, run.release._replace(build=Build(number, "crash"), worker=Build(number)))


@listed_operation("worker-crash")
async def release_good_web_with_crashing_worker(run):
    number = run.next_number()
    await commit(run, run.release._replace(build=Build(number), worker=Build(number, "crash")))


@listed_operation("old-errors", lambda run: run.is_settled)
async def release_web_that_breaks_its_predecessor_beside_crashing_worker(run):
    run.world.erroring.update(process.build for process in run.running("web"))
    await release_good_web_with_crashing_worker(run)


@listed_operation("longer-grace", lambda run: not run.release.has_long_grace)
async def release_with_init_and_long_grace_period(run):
    build = Build(run.next_number())
    run.world.first_build_with_init = build.number
    await commit(run, run.release._replace(build=build, has_long_grace=True))


@listed_operation("early-crash")
async def release_code_that_crashes_before_it_writes(run):
    await release(run, "early-crash")


@listed_operation("broken-build")
async def release_code_that_cannot_be_built(run):
    await release(run, "unbuildable")


@listed_operation("registry-outage")
async def release_while_builds_fail(run):
    """Commit good code whose first build fails. It must go live without a person, unless the stack is rolled back."""
    run.world.obstructed.add(("builder", Build(run.next_number())))
    await release(run, "good")
    run.commits_during_outage.add(run.newest_commit)
    await run.wait(5)
    run.world.obstructed.clear()
    await run.wait(25)
    if any(STACK in source.held_stacks for source in (await run.world.call(STATUS, Empty())).sources):
        await retry(run)


@listed_operation("crash-loop")
async def release_crash_loop(run):
    """Commit a build that passes for good, and let it crash several times."""
    await release(run, "slow-crash")
    run.expect_effects_within(CRASH_LOOP_SECONDS)


async def release_during_fault(run, role):
    """Commit a good build whose program fails for a reason outside of it. The reason is gone when the next step begins."""
    run.world.obstructed.add((role, Build(run.next_number())))
    await release(run, "good")
    await run.wait(FAULT_SECONDS)
    run.world.obstructed.clear()
    run.expect_effects_within(RECOVERY_SECONDS)


listed_operation("unlucky")(partial(release_during_fault, role="web"))
listed_operation("unlucky-migration")(partial(release_during_fault, role="migrate"))


# A database beside `web`


@listed_operation("database-crash", lambda run: run.release.database_layout == "own")
async def release_database_that_converts_its_files_and_crashes(run):
    await commit(run, run.release._replace(database=Build(run.next_number(), "crash")))


@listed_operation("database-widened-crash", lambda run: run.release.database_layout == "own")
async def release_database_that_converts_its_files_through_their_parent_and_crashes(run):
    await commit(run, run.release._replace(database=Build(run.next_number(), "crash"), database_layout="widened"))


async def rearrange_database(run, layout):
    """Commit a crashing `web` together with another place for the database, whose own version works."""
    number = run.next_number()
    await commit(run, run.release._replace(build=Build(number, "crash"), database=Build(number), database_layout=layout))


for _layout in DATABASE_LAYOUTS:
    listed_operation(f"database-{_layout}", lambda run: run.release.database_layout == "own")(
        partial(rearrange_database, layout=_layout)
    )


# Two stacks


async def release_both(run, kind, partner_kind="good"):
    """Commit a build of the partner together with a build of this kind."""
    number = run.next_number()
    await commit(run, run.release._replace(build=Build(number, kind), partner=Build(number, partner_kind)))


async def release_partner(run, kind):
    await commit(run, run.release._replace(partner=Build(run.next_number(), kind)))


for _kind in ("good", "crash"):
    listed_operation(f"both-{_kind}")(partial(release_both, kind=_kind))
    listed_operation(f"partner-{_kind}")(partial(release_partner, kind=_kind))
listed_operation("only-partner-crash")(partial(release_both, kind="good", partner_kind="crash"))


@listed_operation("partner-rollback", _has_history)
async def roll_back_partner(run):
    if await _is_reverted(run, NEIGHBOUR):
        await roll_back_in_vain(run, NEIGHBOUR)
        return
    await accepted(run, "rollback", NEIGHBOUR, "--yes", *NO_TIMEOUT, deploys_to=SOURCE)
    run.rejected[NEIGHBOUR] = run.release
