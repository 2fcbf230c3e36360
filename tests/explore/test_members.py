"""Volume commands address one member, by the name of its volume or by its node."""

from dataclasses import replace

import pytest

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.backup.snapshots import CONSISTENT_TAG, UNCLEAN_TAG
from tests.explore.members import add_target
from tests.explore.search import replay, simulation
from tests.explore.shapes import SHAPES, Shape
from tests.explore.terminal import enter


class OneVolumeName(Shape):
    """Members in a file with a plain volume, of which each node has its own copy."""

    def files(self, release, program):
        return Shape.files(replace(self, members=""), release, program)


@pytest.mark.parametrize(
    ("shape", "copy"),
    [
        (replace(SHAPES["members"], replicas=2), "data-{slot}"),
        (OneVolumeName("plain", replicas=2, members="plain", has_volume=True), "app_data --node host-{host}"),
    ],
)
def test_one_member_is_backed_up_restored_moved_and_recovered(shape, copy):
    with simulation(shape, seed=1) as (run, advance):
        advance(add_target(run))
        other, member = sorted(run.serving(), key=lambda one: one.node)
        (spare,) = {0, 1, 2} - {other.node, member.node}
        run.world.may_move.add(member.slot)

        def ends_on(node, verb, source, options=""):
            command = advance(enter(run, f"volume {verb} {copy.format(slot=member.slot[-1], host=source + 1)} {options}"))
            assert command.exit_code == 0, command.output
            assert other in run.serving()
            assert [one.node for one in run.serving() if one is not other] == [node]

        ends_on(member.node, "backup", member.node)
        ends_on(member.node, "restore", member.node)
        assert member.exit_code is not None
        ends_on(spare, "move", member.node, f"--to host-{spare + 1}")
        advance(run.world.set_drained(spare, True))
        advance(run.wait(3))
        ends_on(member.node, "restore", spare, f"--to host-{member.node + 1}")


@pytest.mark.parametrize("lost_after", [None, 2], ids=["before the backup", "during its first pass"])
def test_a_backup_only_pauses_a_member_while_another_is_lost(lost_after, monkeypatch):
    monkeypatch.setattr("tests.explore.data.storage.COPY_SECONDS", 20)
    with simulation(SHAPES["members"], seed=1) as (run, advance):
        advance(add_target(run))
        member, _, lost = sorted(run.serving(), key=lambda process: process.node)
        arguments = ("volume", "backup", f"data-{member.slot[-1]}", "--stop")
        if lost_after is None:
            advance(run.world.set_powered(lost.node, False))
            advance(run.wait(20))
        command = advance(run.world.start(*arguments))
        if lost_after is not None:
            advance(run.wait(lost_after))
            advance(run.world.set_powered(lost.node, False))
        advance(run.wait(70))
        assert command.exit_code == 0, command.output
        assert f"instead of stopping them, because {lost.slot} was missing" in command.output
        assert member in run.serving()

        advance(run.world.set_powered(lost.node, True))
        advance(run.wait(30))
        command = advance(run.world.start(*arguments))
        advance(run.wait(50))
        assert command.exit_code == 0, command.output
        assert member not in run.serving()
        assert not run.violations


def test_pauses_that_take_no_turns_are_a_violation(monkeypatch):
    monkeypatch.setattr("stackd.manager.volumes.member_holds.has_members", lambda view, service: False)
    assert list(replay("members pause-members")) == ["12: a member is paused while another is missing"]


class BackedUpMembers(Shape):
    def services(self, release, program):
        services = super().services(release, program)
        backup = {"schedule": "* * * * *", "hold": "stop", "keep": {"last": 1}}
        services["web"].setdefault("x-stackd", {})["backup"] = backup
        return services


def test_scheduled_snapshots_of_a_paused_member_keep_the_last_clean_one():
    with simulation(BackedUpMembers("backed-up", replicas=2, members="slots", has_volume=True), seed=1) as (run, advance):
        advance(add_target(run))
        member, lost = sorted(run.serving(), key=lambda process: process.node)
        name = f"data-{member.slot[-1]}"

        def unclean_after(seconds):
            run.world.cluster.nodes[member.node].host.volumes[name].rows += (1,)
            advance(run.wait(seconds))
            snapshots = (stored.snapshot for stored in run.world.target.stored.values())
            return [
                UNCLEAN_TAG in snapshot.tags
                for snapshot in snapshots
                if snapshot.label == name and CONSISTENT_TAG in snapshot.tags
            ]

        assert unclean_after(100) == [False]
        advance(run.world.set_powered(lost.node, False))
        assert unclean_after(120) == [False, True]
        assert any("paused its tasks" in problem.what for problem in advance(run.world.call(STATUS, Empty())).problems)
        advance(run.world.set_powered(lost.node, True))
        assert unclean_after(120) == [False]
