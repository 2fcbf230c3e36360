"""What users and hosts do to a cluster. Users push commits and run the `stackd` command."""

import math
from collections.abc import Callable
from contextlib import chdir
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import NamedTuple

from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.revisions import PREVIEW_ROLLBACK, RollbackRevisionRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, Refused
from tests.explore.shapes import SOURCE, STACK, STAGING, WEB, Build, Release, neighbour_files
from tests.explore.world import NODES

NO_TIMEOUT = ("--timeout", "0")
REFUSALS = (1, 3)
"""The exit codes of a command that has changed nothing."""


class NotApplicable(Exception):
    """The operation is refused or makes no sense here, so a shorter sequence covers this one."""


class Operation(NamedTuple):
    perform: Callable
    is_possible: Callable


OPERATIONS = {}

RELEASE_OPERATIONS = (
    "good",
    "crash",
    "sick",
    "unreachable",
    "unplaceable",
    "unpullable",
    "git-revert",
    "rollback",
    "service-rollback",
)
"""The operations of which sequences of more than two are enumerated."""


def operation(name, when=lambda run: True):
    """Register an asynchronous function of a `Run` as an operation, which is tried wherever `when(run)` holds."""

    def register(perform):
        OPERATIONS[name] = Operation(perform, when)
        return perform

    return register


async def accepted(run, *arguments, **options):
    command = await run.stackd(*arguments, **options)
    if command.exit_code in REFUSALS:
        run.notify("refused", command.output)
        raise NotApplicable(command.output)


# Commits


def push(run, release):
    files = run.shape.files(release, run.world.program) | run.other_files
    run.record(run.world.push(files), release)
    run.notify("committed", release)
    if files == run.files:
        run.notify("committed_nothing")
    run.files = files
    if is_window_open(run):
        run.admitted = run.newest_commit
    if run.shape.has_staging and run.shape.has_partner:
        run.expect_effects_within(run.shape.promotion_seconds)
    if run.shape.has_schedule:
        run.expect_effects_within(62)


async def deploy_files(run, files, *options, **keywords):
    """Run `stackd apply` on a directory with these files."""
    with TemporaryDirectory() as directory, chdir(directory):  # the path is part of a revision
        for name, text in files.items():
            Path(name).parent.mkdir(exist_ok=True)
            Path(name).write_text(text)
        if run.shape.on_failure:
            options = ("--on-failure", run.shape.on_failure, *options)
        return await run.stackd("apply", "-f", ".", "--yes", *options, **keywords)


async def commit(run, release, *, has_wrong_port=False):
    push(run, release._replace(has_wrong_port=has_wrong_port))
    await deploy(run)


async def deploy(run, *options):
    """Deploy the newest commit as its pipeline would, and begin to wait for the result."""
    source = STAGING if run.shape.has_staging else SOURCE
    await run.announce_deployment()
    if run.shape.is_applied:
        files = run.shape.files(run.release, run.world.program) | run.joining_files
        command = await deploy_files(run, files, *options, *NO_TIMEOUT, deploys_to=source)
        run.applied |= {one.commit: run.release for one in await run.history() if one.id == command.revision}
    else:
        own = ("--commit", run.newest_commit) * run.shape.names_commit
        command = await run.stackd("sync", source, "--wait", *own, *options, *NO_TIMEOUT, deploys_to=source)
    run.joining_files = {}
    command.commit = run.newest_commit
    if command.revision and source == SOURCE:
        run.is_paused = False


async def install(run):
    """Add the sources, and deploy the first commit."""
    shape, add = run.shape, ("source", "add", "--detach", "--git", run.world.repository)
    if shape.task_history:
        command = await run.stackd("cluster", "update", "--history", str(shape.task_history), "-o", "json")
        assert command.exit_code == 0, command.output
    if shape.is_built:
        add = (*add, *await run.world.builder_options())
    has_second_stack = shape.has_neighbour or shape.is_directory
    run.other_files = neighbour_files(run.world.program, Build()) if has_second_stack else {}
    worker = Build() if shape.has_worker else None
    partner = Build() if shape.has_partner else None
    push(run, Release(Build(), shape.replicas, worker, partner=partner))
    if shape.is_applied:
        if run.other_files:
            await deploy_files(run, run.other_files, "--detach")
        await deploy(run)
        return
    if shape.is_directory:
        add = ("source", "add", "--detach", *await run.world.directory_options())
    if shape.has_staging:
        await accepted(run, *add, STAGING, "--environment", STAGING, "--suffix", f"-{STAGING}")
    await accepted(run, *add, SOURCE, *("--environment", SOURCE, "--after", STAGING) * shape.has_staging)
    await _pass_gate(run)


async def correct(run):
    """Commit a good build, and see it through to production."""
    await release(run, "good")
    await _pass_gate(run)


async def _pass_gate(run):
    if not run.shape.gate or is_window_open(run):
        return
    for _ in range(30):
        await run.wait(3)
        if (waiting := await _waiting_commit(run)) == run.newest_commit:
            await _approve(run, waiting, *("--now",) * (run.shape.gate == "window"))
            return


def _has_settled_web(run):
    return not run.is_stopped and any(process.healthy_at + 1 < run.world.now() for process in run.serving())


async def release(run, kind, port_change=0):
    """Commit a new build. A good one also repairs the worker and the database."""
    build = Build(run.next_number(), kind, run.release.build.port + port_change)
    worker = Build() if run.release.worker and kind == "good" else run.release.worker
    if run.shape.shares_build and kind == "good":
        worker = build
    changed = run.release._replace(build=build, worker=worker)
    if run.shape.releases_database and kind == "good":
        changed = changed._replace(database=build, database_layout="own")
    await commit(run, changed)


for _kind in ("good", "crash", "unpullable"):
    operation(_kind)(partial(release, kind=_kind))
operation("sick", lambda run: run.shape.has_check)(partial(release, kind="sick"))
# Without an old version that passes, such a release only warns (test_ready.py).
operation("erroring", lambda run: run.shape.declares_request and _has_settled_web(run))(partial(release, kind="erroring"))
operation("unreachable", lambda run: run.shape.has_route)(partial(release, kind="unreachable"))
# Constraints are how a global service is scaled, so one that no node meets asks for no replicas.
operation("unplaceable", lambda run: not run.shape.is_global)(partial(release, kind="unplaceable"))
# A wrong build passes its health check, but answers requests with errors. Only a smoke test or a canary can notice that,
# and a stopped service has no old tasks to compare a canary with.
operation("wrong", lambda run: run.shape.has_smoke_test or (run.shape.has_canary and not run.is_stopped))(
    partial(release, kind="wrong")
)
# It passes an early and a regular health check, and crashes within the monitor period.
operation("late-crash", lambda run: run.shape.on_docker or run.shape.is_generated)(partial(release, kind="late-crash"))
operation("bad-migration", lambda run: run.shape.has_migration)(partial(release, kind="bad-migration"))
operation("new-port", lambda run: run.shape.has_route)(partial(release, kind="good", port_change=1))


@operation("wrong-port", lambda run: run.shape.name.partition("@")[0] in ("start-first", "usual.volume"))
async def mistype_port(run):
    """Change only the port of a route that works. The next commit corrects it."""
    is_served = run.release.is_good and {one.build for one in run.serving()} == {run.release.build}
    if not is_served or run.is_stopped or run.world.is_deploying():
        raise NotApplicable
    await commit(run, run.release, has_wrong_port=True)


@operation("late-image", lambda run: run.shape.has_migration and hasattr(run.world, "published_at"))
async def release_before_its_image(run):
    """Commit a good build that the simulated registry gets only later."""
    run.world.published_at[run.next_number()] = run.world.now() + 8
    run.expect_effects_within(16)
    await release(run, "good")


@operation("add-service", lambda run: not run.release.worker)
async def add_service(run):
    await commit(run, run.release._replace(worker=Build()))


@operation("bad-service")
async def add_or_break_service(run):
    await commit(run, run.release._replace(worker=Build(len(run.commits), "crash")))


@operation("remove-service", lambda run: run.release.worker)
async def remove_service(run):
    await commit(run, run.release._replace(worker=None))


@operation("scale-up", lambda run: not run.shape.is_global)
async def scale_up(run):
    await commit(run, run.release._replace(replicas=run.release.replicas + 1))


@operation("scale-down", lambda run: not run.shape.is_global and run.release.replicas > 1)
async def scale_down(run):
    await commit(run, run.release._replace(replicas=run.release.replicas - 1))


@operation("git-revert", lambda run: len(run.commits) > 1)
async def git_revert(run):
    await commit(run, list(run.commits.values())[-2])


# Commands


async def roll_back_in_vain(run, *arguments):
    """Run a plain `rollback` after a complete revert. The checks hear of no rollback, so any effect violates them."""
    command = await run.stackd("rollback", *arguments, "--yes", *NO_TIMEOUT)
    assert command.exit_code == 0, command.output


@operation("rollback", lambda run: len(run.commits) > 1 and not run.shape.is_applied)
async def rollback(run):
    try:
        preview = await run.world.call(PREVIEW_ROLLBACK, RollbackRevisionRequest(source=SOURCE))
    except (NotFound, Refused) as error:
        run.notify("refused", error.message)
        raise NotApplicable(error.message) from error
    if preview.is_reverted:
        await roll_back_in_vain(run, "--source", SOURCE)
        return
    run.notify("rolling_back", run.commits[preview.target.commit])
    run.notify("previewed", {change.service for change in preview.changes})
    await accepted(run, "rollback", "--source", SOURCE, "--yes", *NO_TIMEOUT, deploys_to=SOURCE)
    run.rejected[STACK] = run.release
    run.is_paused = False


@operation("service-rollback", lambda run: len(run.commits) > 1)
async def service_rollback(run):
    await accepted(run, "service", "rollback", WEB, "--override", *NO_TIMEOUT)
    run.notify("rolled_back_service")
    run.has_drift = True
    run.is_paused = False


@operation("pause", lambda run: run.world.is_deploying())
async def pause(run):
    await accepted(run, "service", "pause", WEB)
    run.is_paused = True


@operation("resume", lambda run: len(run.commits) > 1)
async def resume(run):
    await accepted(run, "service", "resume", WEB)
    run.is_paused = False


@operation("stop", lambda run: not run.is_stopped)
async def stop(run):
    run.is_stopped = True  # tasks end before the command returns
    try:
        await accepted(run, "stop", STACK, *NO_TIMEOUT)
    except NotApplicable:
        run.is_stopped = False
        raise


@operation("start", lambda run: run.is_stopped)
async def start(run):
    run.is_stopped = False
    await accepted(run, "start", STACK, *NO_TIMEOUT)
    run.expect_effects_within(62 if run.shape.has_schedule else 0)


@operation("restart", lambda run: not run.is_stopped)
async def restart(run):
    await accepted(run, "restart", WEB, *NO_TIMEOUT)
    run.is_paused = False


async def _waiting_commit(run):
    source = next(one for one in (await run.world.call(SOURCES, Empty())).items if one.name == SOURCE)
    is_at_gate = any(not wait.trial for wait in source.waits)
    return source.awaits or (source.seen if is_at_gate else "")


@operation("approve", lambda run: run.shape.gate == "approval")
async def approve(run):
    if not (waiting := await _waiting_commit(run)):
        raise NotApplicable("no commit is waiting")
    plan = await run.world.call(PLAN_SOURCE, PlanSourceRequest(source=SOURCE, commit=waiting))
    run.notify("previewed", {one.name for one in plan.services if one.action != "unchanged"})
    await _approve(run, waiting)


@operation("approve-older", lambda run: run.shape.promotes_commits and len(run.commits) > 1)
async def approve_older(run):
    """Promote the commit before the one that waits."""
    older = list(run.commits)[-2]
    has_passed = any((one.commit, one.result) == (older, "converged") for one in await run.history(STAGING))
    if not has_passed or not await _waiting_commit(run) or any(one.commit == older for one in await run.history(SOURCE)):
        raise NotApplicable("there is no commit to choose")
    await _approve(run, older)


async def _approve(run, waiting, *options):
    run.notify("approved", run.commits[waiting])
    run.admitted = waiting
    await run.stackd("approve", SOURCE, waiting, "--yes", *options, *NO_TIMEOUT, deploys_to=SOURCE)
    run.is_paused = False


def is_window_open(run):
    return run.shape.gate == "window" and (run.world.now() // 60 + 1) % run.shape.window_period == 0


@operation("open-window", lambda run: run.shape.gate == "window" and not is_window_open(run))
@operation("close-window", is_window_open)
async def await_change_of_window(run):
    was_open = is_window_open(run)
    while is_window_open(run) == was_open:
        await run.wait(math.ceil(60 - run.world.now() % 60))
    run.admitted = run.newest_commit


# Hosts


def busiest_node(run):
    """Return the node whose absence hurts most, other than the manager's."""
    nodes = [one.node for one in (*run.serving(), *run.running("migrate"))]
    return max((node for node in NODES[1:] if node not in run.away), key=nodes.count)


def has_spare_node(run):
    usable = len(NODES) - run.shape.has_probes  # `web` may not run on the entry node then
    return len(run.away) < usable - 1


def _await_snapshot(run):
    if run.shape.migrates_rows:
        run.expect_effects_within(60)  # a snapshot that has failed is tried again after 30 seconds


async def set_drained(run, node, is_drained):
    (run.drained.add if is_drained else run.drained.discard)(node)
    if is_drained:
        run.notify("node_left", node)
    await run.world.set_drained(node, is_drained)


@operation("drain", has_spare_node)
async def drain(run):
    await set_drained(run, busiest_node(run), True)


@operation("activate", lambda run: run.drained)
async def activate(run):
    await set_drained(run, min(run.drained), False)
    _await_snapshot(run)


@operation("drain-each", lambda run: not run.away)
async def drain_each(run):
    """Maintain one node after the other."""
    for node in NODES:
        for is_drained in (True, False):
            await set_drained(run, node, is_drained)
            await run.wait(5)


@operation("lose-node", has_spare_node)
async def lose_node(run):
    run.lost.add(node := busiest_node(run))
    run.notify("node_left", node)
    await run.world.set_powered(node, False)
    run.expect_effects_within(25)  # three heartbeats, the restart delay and a start


@operation("return-node", lambda run: run.lost)
async def return_node(run):
    run.lost.remove(node := min(run.lost))
    await run.world.set_powered(node, True)
    _await_snapshot(run)


@operation("kill-task", lambda run: run.serving())
async def kill_task(run):
    run.world.kill(run.serving()[0])


@operation("new-leader")
async def new_leader(run):
    await run.world.change_leader()
    run.expect_effects_within(40 if run.lost else 0)  # a new leader gives nodes twice the time to report
