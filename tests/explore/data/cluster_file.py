"""Operations on a cluster that git describes. A rebuild runs the real `stackd cluster init`."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from functools import partial

from stackd.api.control.cluster_file import (
    BIND_NODE,
    EXPORT_CLUSTER,
    PLAN_REBUILD,
    SET_RECOVERY_KEY,
    BindNodeRequest,
    ExportRequest,
    RecoveryKeyRequest,
)
from stackd.api.control.service import SYNC, SyncRequest
from stackd.api.rpc.method import Empty
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.sources.cluster_file_entries import declaration, managing_source
from stackd.engine.state.volumes.restore_history import data_history
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from tests.explore.checks.rebuilds import Rebuilds
from tests.explore.data.operations import data_operation
from tests.explore.data.world import VOLUME
from tests.explore.operations import operation
from tests.explore.world import NODES
from tests.support.builders.managed_cluster import RECOVERY_KEY

PHASES = {
    "key stored": lambda view: declaration(view).recovery_keys,
    "source added": managing_source,
    "node bound": lambda view: declaration(view).nodes,
    "commit approved": lambda view: managing_source(view).approval,
    "file applied": lambda view: declaration(view).owned,
    "restore requested": lambda view: data_history(view).awaited_restores,
    "restore begun": lambda view: view.copies_of(VOLUME),
    "restore recorded": lambda view: any(copy.backup for copy in view.copies_of(VOLUME)),
}


def declared_operation(name, when=lambda run: managing_source(run.world.cluster.view)):
    return data_operation(name, lambda run: run.shape.is_declared and when(run))


def _source_options(run):
    return "--git", run.world.repository, "--ref", "cluster", "--manage-cluster"


async def _approve(run):
    await run.world.call(SYNC, SyncRequest(source="cluster"))
    await run.stackd("approve", "cluster", "--detach")


@declared_operation("export", lambda run: not run.world.cluster_files)
async def export(run):
    await run.world.call(SET_RECOVERY_KEY, RecoveryKeyRequest(identity=RECOVERY_KEY))
    await _declare(run)


async def _declare(run):
    run.world.cluster_files |= (await run.world.call(EXPORT_CLUSTER, ExportRequest())).files
    await run.stackd("source", "add", "cluster", *_source_options(run))
    await run.wait(1)
    await _approve(run)


@declared_operation("edit-cluster-file")
async def edit(run):
    """Add a user, which touches no service."""
    text = run.world.cluster_files[CLUSTER_FILE]
    run.world.cluster_files[CLUSTER_FILE] += b"users:\n" * (b"users:" not in text) + b"  u%d: {role: viewer}\n" % len(text)
    await _approve(run)


async def _plan_rebuild(run):
    """Run `plan --rebuild` until the target hasn't changed meanwhile, and permit the data that it promises."""
    target, before = run.world.target, None
    was_reachable, target.is_reachable = target.is_reachable, True  # the last plan that could read it counts
    while before != (before := (*target.stored, *target.pointers)):
        plan = await run.world.call(PLAN_REBUILD, Empty())
    target.is_reachable = was_reachable
    run.world.permitted += [target.stored[one.snapshot].rows.__eq__ for one in plan.volumes]
    run.notify("rebuild_planned", plan)


@operation("lose-all", lambda run: run.shape.has_rows)
async def end_with_rebuild(run):
    """Lose all hosts after a sequence on any shape with rows, and check only the promise of the plan from then on."""
    run.keep_checks(Rebuilds)
    run.shape = replace(run.shape, is_declared=True)
    run.world.target.is_reachable = True
    run.world.push(run.shape.files(run.release, run.world.program))
    if not managing_source(run.world.cluster.view):
        if not declaration(run.world.cluster.view).recovery_keys:
            await run.world.call(SET_RECOVERY_KEY, RecoveryKeyRequest(identity=RECOVERY_KEY))
        await _declare(run)
    await rebuild(run)


async def rebuild(run, phases=()):
    """Lose all hosts, and run the one command. The leader changes as soon as each of `phases` is stored."""
    world = run.world
    await _plan_rebuild(run)
    declared = [node for node in NODES[1:] if world.cluster.nodes[node].id in world.cluster.view.nodes]
    for node in world.cluster.nodes:
        node.labels = ()
    await world.rebuild(keeps_disks=False)
    run.drained.clear()
    run.lost.clear()
    run.is_stopped = False
    await world.cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    for node in NODES:
        await world.set_powered(node, True)
    await run.wait(2)
    await asyncio.gather(
        run.stackd("cluster", "init", *_source_options(run), "--age-key", "key", "--node", "host-1"),
        *([_fail_over(run, phases)] if phases else []),
    )
    await _until(run, PHASES["file applied"])
    for node in declared:
        await world.call(BIND_NODE, BindNodeRequest(node=world.cluster.nodes[node].id, entry=f"host-{node + 1}"))


async def _until(run, is_reached):
    async with asyncio.timeout(60):
        while not is_reached((writer := run.world.cluster.managers[0].writer).view):
            await writer.applied.wait_past(writer.applied.index)


async def _fail_over(run, phases):
    for phase in phases:
        await _until(run, PHASES[phase])
        run.log("new leader after:", phase)
        await run.world.change_leader()


def _passes_all_phases(run):
    return run.world.cluster_files and all(step.name in (*run.shape.prelude, "install", "good", "move") for step in run.steps)


declared_operation("rebuild-from-git")(rebuild)
declared_operation("rebuild-failing-over", _passes_all_phases)(partial(rebuild, phases=PHASES))
