"""Volume commands address one member, by the name of its volume or by its node."""

from dataclasses import replace

import pytest

from tests.explore.members import add_target
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES, Shape
from tests.explore.test_hints import enter


class OneVolumeName(Shape):
    """Members in a file with the `defaults` line and a plain volume, of which each node has its own copy."""

    def files(self, release, program):
        return Shape.files(replace(self, members="", has_line=True), release, program)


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
