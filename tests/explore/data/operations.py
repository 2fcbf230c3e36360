"""What users and disks do to data. An operation that asks for other data than the latest says which in `world.permitted`."""

import copy
import re
from functools import partial

from msgspec.structs import replace

from stackd.api.control.backups import ADD_BACKUP_TARGET, AddTargetRequest
from stackd.api.control.cluster_file import SET_RECOVERY_KEY, RecoveryKeyRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.backup.repository import Repository
from stackd.backup.snapshots import CONSISTENT_TAG
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from tests.explore.operations import REFUSALS, NotApplicable, commit, install, operation
from tests.explore.shapes import FOLDER, SOURCE, STACK
from tests.explore.world import NODES
from tests.support.builders.managed_cluster import RECOVERY_KEY
from tests.support.simulator.host import CAPACITY, FakeVolume

BACKUP_SECONDS = 85
"""The time within which a scheduled backup has been made."""

RESTORE_SECONDS = 50
"""The time within which an automatic restore that is due has started the database."""

DATA_OPERATIONS = set()
"""The names of this module's operations."""

NEIGHBOURS = {
    "good",
    "crash",
    "rollback",
    "drain",
    "activate",
    "lose-node",
    "return-node",
    "kill-task",
    "new-leader",
    "stop",
    "start",
}
"""The other operations that are tried on shapes with rows."""


WITHOUT_BACKUPS = {
    "move",
    "move-without-room",
    "copy-folder",
    "swap-storage",
    "release",
    "lose-disk",
    "unmount",
    "stop-daemon",
    "restore-cluster",
}
"""The operations of this module that are tried on a host folder and on an anonymous volume."""


def data_operation(name, when=lambda run: True):
    DATA_OPERATIONS.add(name)
    return operation(name, lambda run: run.shape.has_rows and when(run))


def _home(run):
    """Return the node on which the database last started."""
    return next(one.node for one in reversed(run.world.processes()) if (one.stack, one.role) == (STACK, "web"))


def _other(run):
    return next(node for node in NODES[1:] if node != _home(run))


def _name(node):
    return f"host-{node + 1}"


async def _stackd(run, *arguments, permits=None):
    run.world.permitted += filter(None, [permits])
    command = await run.stackd(*arguments)
    await run.wait(1)
    if command.exit_code in REFUSALS:
        raise NotApplicable(command.output)


@data_operation("add-target", lambda run: not run.world.cluster.view.cluster.backup_targets and run.world.target.is_reachable)
async def add_target(run):
    run.world.saved_disks = [copy.deepcopy(run.world.disk(node)) for node in NODES]
    await run.world.call(ADD_BACKUP_TARGET, AddTargetRequest(name="nas", repository=Repository(location="/nas", password="x")))
    if not run.shape.is_declared:  # that shape gets its key only after its first backup
        await run.world.call(SET_RECOVERY_KEY, RecoveryKeyRequest(identity=RECOVERY_KEY))


@data_operation("back-up")
async def resume_and_await_backup(run):
    await _stackd(run, "backup", "resume", run.world.volume)
    await run.wait(BACKUP_SECONDS)


@data_operation("back-up-by-hand", lambda run: run.shape.is_declared and run.serving())
async def back_up_by_hand(run):
    await _stackd(run, "volume", "backup", run.world.volume)


@data_operation("move", lambda run: run.shape.data_mount != FOLDER)
async def move(run):
    await _stackd(run, "volume", "move", run.world.volume, "--to", _name(_other(run)), "--detach")


@data_operation("move-without-room", lambda run: run.shape.fills_node and run.is_settled and run.serving() and not run.away)
async def move_without_room(run):
    """Ask for a move while the other node has too little memory."""
    node, before = _other(run), run.serving()
    await _resize(run, node, replace(CAPACITY, memory_bytes=CAPACITY.memory_bytes // 2))
    await run.stackd("volume", "move", run.world.volume, "--to", _name(node), "--detach")
    await run.wait(10)
    run.notify("moved_without_room", *before)
    await _resize(run, node, CAPACITY)


async def _resize(run, node, resources):
    host = run.world.cluster.nodes[node].host
    await run.world.set_powered(node, False)
    host.description = replace(host.description, resources=resources)
    await run.world.set_powered(node, True)
    await run.wait(2)


@data_operation("copy-folder", lambda run: run.shape.data_mount == FOLDER and not (run.running("web") or run.lost))
async def copy_folder(run):
    """Move a host folder as the hint for a drained node says."""
    world, node = run.world, _other(run)
    if world.rows_on(_home(run)) != world.written:
        raise NotApplicable("the folder is gone")
    world.disk(node)[world.volume] = FakeVolume(world.written)
    await _stackd(run, "volume", "abandon", world.volume, "--to", _name(node))


@data_operation("swap-storage", lambda run: run.world.written and not run.shape.is_applied and not run.shape.migrates_rows)
async def swap_storage(run):
    """Push a commit that mounts an empty folder in place of the rows, and revert it a while later."""
    if run.world.is_data_in_doubt():
        raise NotApplicable("there may be no rows to keep")
    if run.running("web") and _home(run) in run.lost:
        raise NotApplicable("the revert can't be confirmed without the node's daemon")
    if any(command.commit and command.exit_code is None for command in run.commands):
        raise NotApplicable("an earlier `sync --wait` would report this commit's refusal")
    mount = f'"{run.shape.data_mount}"'
    files = {name: text.replace(mount, '"/srv/empty:/srv"') for name, text in run.files.items()}
    run.record(run.world.push(files), run.release)
    await run.stackd("sync", SOURCE)
    await run.wait(20)
    await commit(run, run.release)


async def restore(run, node_of):
    """Restore the current snapshot, which must be that of the present data if it has any."""
    whole = [one for one in run.world.target.stored.values() if CONSISTENT_TAG in one.snapshot.tags]
    own = [one for one in whole if one.rows[:1] == run.world.written[:1]] or whole
    latest = list({one.era: one.rows for one in own}.values())  # a restored cluster may not know a later era
    latest += filter(None, [run.shape.migrates_rows and run.world.undone_to])

    def is_latest(rows):
        return any(rows[: len(one)] == one for one in latest)

    await _stackd(run, "volume", "restore", run.world.volume, "--to", _name(node_of(run)), "--detach", permits=is_latest)


data_operation("restore")(partial(restore, node_of=_home))
data_operation("restore-elsewhere", lambda run: not run.running("web"))(partial(restore, node_of=_other))


@data_operation("release", lambda run: not run.running("web"))
async def release(run):
    await _stackd(run, "volume", "abandon", run.world.volume, permits=lambda rows: not rows)


@data_operation("choose")
async def choose_newest_copy(run):
    """Run the command that `stackd status` offers for the copy with the latest row."""
    hints = " ".join(" ".join(one.remedies) for one in (await run.world.call(STATUS, Empty())).problems)
    named = re.findall(rf"use the copy on host-(\d): `stackd volume abandon {run.world.volume} --to (\S+)`", hints)
    confirmed = re.findall(rf"`stackd volume abandon {run.world.volume} --to (host-(\d))`", hints)
    offered = {int(number) - 1: word for word, number in confirmed} | {int(number) - 1: word for number, word in named}
    if not offered:
        raise NotApplicable("no copy is offered")
    node = max(offered, key=lambda one: run.world.rows_on(one)[-1:])
    await _stackd(run, "volume", "abandon", run.world.volume, "--to", offered[node], permits=run.world.rows_on(node).__eq__)


async def _reboot_with(run, volumes):
    node = _home(run)
    await run.world.set_powered(node, False)
    run.world.disk(node).clear()
    run.world.disk(node).update(copy.deepcopy(volumes))
    await run.world.set_powered(node, True)


@data_operation("lose-disk", lambda run: _home(run) not in run.lost)
async def lose_disk(run):
    await _reboot_with(run, {})


@data_operation("unmount", lambda run: run.shape.data_mount == FOLDER and _home(run) not in run.lost)
async def boot_without_disk(run):
    await _reboot_with(run, {run.world.volume: FakeVolume(is_mounted=False)})


@data_operation("reset-disk", lambda run: _home(run) not in run.lost and run.world.saved_log)
async def reset_disk(run):
    """Put the disk back to its state before the first backup."""
    await _reboot_with(run, run.world.saved_disks[_home(run)])


@data_operation("stop-daemon", lambda run: run.running("web") and _home(run) not in run.lost)
async def stop_daemon(run):
    """Stop the daemon beside the database, which keeps writing. `return-node` starts it again."""
    run.lost.add(node := _home(run))
    await run.world.cluster.kill_agent(run.world.cluster.nodes[node])
    run.expect_effects_within(25)


def _can_leave(run):
    return run.shape.when_lost and not run.away and run.running("web")


async def leave(run, is_forced):
    """Take the database's node out of the cluster. Nobody has asked for older rows, so a restore is a violation."""
    run.retired.add(node := _home(run))
    run.notify("node_left", node)
    await run.world.leave(node, is_forced=is_forced)
    run.expect_effects_within(RESTORE_SECONDS)


data_operation("leave", _can_leave)(partial(leave, is_forced=False))
data_operation("forced-leave", _can_leave)(partial(leave, is_forced=True))


@data_operation("rejoin", lambda run: run.shape.when_lost and run.retired)
async def rejoin(run):
    await run.world.rejoin(run.retired.pop())
    await run.wait(2)


@data_operation("cut-target", lambda run: run.world.target.is_reachable)
async def cut_target(run):
    run.world.target.is_reachable = False


@data_operation("save-cluster", lambda run: run.world.saved_log or not run.world.target.era)
async def save_cluster(run):
    run.world.save_state()
    run.world.saved_as_stopped = run.is_stopped


@data_operation("restore-cluster", lambda run: run.world.saved_log)
async def restore_cluster(run):
    run.is_stopped = run.world.saved_as_stopped
    await run.world.restore_state()
    run.restores.append((run.world.now(), run.world.saved_at))
    run.drained.clear()
    run.expect_effects_within(40)


async def rebuild(run, keeps_disks):
    """Lose the cluster without a backup of its state, and deploy the repository on a new one."""
    await run.world.rebuild(keeps_disks=keeps_disks)
    await run.world.cluster.submit(RaiseLevel(level=FEATURE_LEVEL))
    run.drained.clear()
    run.lost.clear()
    run.is_stopped = False
    for node in NODES:
        await run.world.set_powered(node, True)
    await run.wait(2)
    await add_target(run)
    await install(run)


data_operation("rebuild", lambda run: run.world.target.is_reachable)(partial(rebuild, keeps_disks=False))
data_operation("rebuild-on-disks", lambda run: run.world.target.is_reachable)(partial(rebuild, keeps_disks=True))
