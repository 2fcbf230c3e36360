import asyncio

import pytest

from stackd.agent.mirrors.memberships import Membership, Memberships, Stage
from stackd.agent.mirrors.table import FailedMove, Interruptions, LocalMirror, MirrorTable
from stackd.base.errors import TaskFault
from stackd.engine.state.values.mirrors import IncomingVolume, MirrorAssignment, MirrorOrder, MirrorPhase

ORDER = MirrorOrder(epoch=1, phase=MirrorPhase.ALONE, primary="here", secondary="there", size_bytes=1)
LISTED = {"volumes": ("data",)}
INCOMING = {"incoming": (IncomingVolume(name="data", source="here"),)}
OUTGOING = {**LISTED, "outgoing": ("data",)}
BOUND = {"is_chosen": True, "bound": frozenset({"data"})}
FAILED = {"failed_move": FailedMove("no room", 0.0, lacks_room=True)}


def a_table(lists, stage=None, **condition):
    table = MirrorTable("here")
    table.mirrors["m"] = LocalMirror("m", MirrorAssignment(mirror="m", number=1, **{"order": ORDER, **lists}), **condition)
    if stage is not None:
        table.memberships.by_volume["data"] = Membership("m", stage, "token")
    return table


@pytest.mark.parametrize(
    ("table", "awaited"),
    [
        (a_table(LISTED, Stage.INSIDE, **BOUND), ""),
        (a_table(LISTED, None, **BOUND), "to be mounted"),
        (a_table(LISTED, Stage.INSIDE, is_chosen=True), "to be mounted"),
        (a_table(LISTED, Stage.INSIDE, bound=frozenset({"data"})), "this node to serve"),
        (a_table({**LISTED, "order": None}, Stage.INSIDE, **BOUND), "a manager's order"),
        (a_table(INCOMING), ""),
        (a_table(INCOMING, is_chosen=True), "copied into"),
        (a_table(INCOMING, is_chosen=True, **FAILED), ""),
        (a_table(INCOMING, Stage.ARRIVING, is_chosen=True, **FAILED), "copied into"),
        (a_table({"incoming": (IncomingVolume(name="data"),)}, **FAILED), "copied into"),
        (a_table(OUTGOING, Stage.INSIDE, **BOUND), "copied out"),
        (a_table(OUTGOING, Stage.INSIDE, **BOUND, **FAILED), ""),
        (a_table(OUTGOING, Stage.MOVED_OUT, is_chosen=True, **FAILED), "copied out"),
        (a_table({}, Stage.INSIDE, **BOUND), "to leave its mirror"),
    ],
)
def test_task_starts_only_on_the_one_copy_that_may_change(table, awaited):
    obstacle = table.obstacle(["other", "data"], ())
    assert awaited in obstacle
    assert bool(obstacle) == bool(awaited)


@pytest.mark.parametrize(("token", "reported"), [("token", ("data",)), ("earlier", ())])
def test_arrived_copy_counts_only_if_the_plain_volume_was_blocked_ever_since(token, reported):
    table = a_table(INCOMING, Stage.ARRIVING, arrived={"data": token})
    assert table.contents(table.mirrors["m"]).volumes == reported


def test_work_that_ends_just_after_its_interruption_does_not_count():
    async def work():
        interruptions = Interruptions()
        async with interruptions.block():
            interruptions.interrupt("deposed")

    with pytest.raises(TaskFault, match="deposed"):
        asyncio.run(work())


def test_damaged_list_of_memberships_is_logged_and_replaced(tmp_path, caplog):
    file = tmp_path / "mirrored-volumes"
    file.write_text("{")
    asyncio.run(Memberships(file).set("data", Membership("m", Stage.INSIDE)))
    assert "failed to read the list" in caplog.text
    assert Memberships(file).stage_of("data") is Stage.INSIDE
