"""A database with `when_lost: restore` whose node leaves, is removed or is lost, and an owner who follows the hints."""

import re
from contextlib import contextmanager
from dataclasses import replace

import pytest

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.manager.views.volumes.leaving import plan_leave
from tests.explore.data.operations import RESTORE_SECONDS
from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES, WEB
from tests.explore.terminal import enter

LOST_AFTER_SECONDS = 120


class Owner:
    """The owner of a database that has rows which its last backup lacks. `home` is the node that it began on."""

    def __init__(self, run, advance):
        self.run, self.do, self.world = run, advance, run.world
        self.home = run.serving()[0].node
        self.host = f"host-{self.home + 1}"

    def play(self, *names):
        self.do(self.run.play([Step(name) for name in names]))

    def wait_for_any_restore(self):
        self.do(self.run.wait(20 + LOST_AFTER_SECONDS + RESTORE_SECONDS))

    def accept_older_rows(self):
        self.world.permitted.append(lambda _rows: True)

    def problems(self):
        return self.do(self.world.call(STATUS, Empty())).problems

    def problem(self, word):
        (found,) = (problem for problem in self.problems() if word in (problem.kind, problem.code))
        return found

    def type(self, line):
        command = self.do(enter(self.run, line))
        assert command.exit_code == 0, command.output
        return " ".join(command.output.split())

    def follow(self, hint, words):
        """Run the first command that follows these words of a hint."""
        self.type(re.search(rf"{words}[^`]*`stackd ([^`]*)`", hint)[1].replace("NODE", self.host))
        self.do(self.run.wait(20))

    def rows(self):
        (process,) = self.run.serving()
        return self.world.rows_on(process.node)


@contextmanager
def an_owner(**options):
    with simulation(replace(SHAPES["leaving"], **options), seed=1) as (run, advance):
        owner = Owner(run, advance)
        owner.type(f"cluster update --lost-after {LOST_AFTER_SECONDS}s -o json")
        yield owner
        assert not run.violations


def test_the_move_that_a_leave_suggests_keeps_every_row():
    with an_owner() as owner:
        cluster, before = owner.world.cluster, owner.rows()
        node_id = cluster.nodes[owner.home].id
        (warning,) = plan_leave(cluster.view, node_id, is_forced=False).warnings
        owner.do(owner.run.wait(20))  # a scheduled backup is running
        owner.follow(warning.hint, "move the data")
        assert not plan_leave(cluster.view, node_id, is_forced=False).warnings
        owner.do(owner.world.leave(owner.home))
        owner.wait_for_any_restore()
        assert owner.rows()[: len(before)] == before


@pytest.mark.parametrize("leave", ["leave", "forced-leave"])
def test_the_database_waits_after_a_leave_and_gets_every_row_back_from_its_host(leave):
    with an_owner() as owner:
        owner.play(leave)
        written = owner.world.written
        owner.wait_for_any_restore()
        waiting = owner.problem("waiting")
        assert f"{owner.host}, which has left the cluster" in waiting.why
        assert re.findall(r"`stackd volume (\w+) app_data --to", waiting.next) == ["abandon", "restore"]
        assert "without the data" not in owner.type(f"why {WEB}")
        owner.play("rejoin")
        owner.follow(owner.problem("volume.disputed").next, "use the copy")
        assert owner.rows()[: len(written)] == written


def test_the_hint_for_a_node_that_was_forced_to_leave_is_no_restart():
    with an_owner() as owner:
        owner.do(owner.world.leave(3 - owner.home, is_forced=True))
        owner.do(owner.run.wait(25))
        assert owner.problem("node").next.startswith("it has left the cluster;")


def test_the_newer_copy_of_a_host_that_joins_again_is_reported_and_can_be_deleted_by_its_name():
    with an_owner() as owner:
        owner.play("leave")
        owner.accept_older_rows()
        owner.follow(owner.problem("waiting").next, "restore its backup")
        assert owner.rows()
        owner.play("rejoin")
        assert f"on {owner.host} may have newer writes" in owner.problem("volume.left_behind").what
        assert len(owner.world.cluster.view.copies_of("app_data")) == 2
        owner.type(f"volume rm app_data --node {owner.host}")
        owner.do(owner.run.wait(5))
        assert "volume.left_behind" not in {problem.code for problem in owner.problems()}


def test_a_dispute_between_two_former_nodes_has_a_hint_that_works():
    with an_owner() as owner:
        owner.play("leave", "rejoin")
        written = owner.world.written
        owner.do(owner.world.leave(owner.home))
        owner.run.retired.add(owner.home)
        owner.play("new-leader")
        hint = owner.problem("volume.disputed").next
        owner.play("rejoin")
        owner.follow(hint, "join its host again")
        assert owner.rows()[: len(written)] == written


@pytest.mark.parametrize("earlier", [(), ("forced-leave",)])
def test_a_removed_node_is_still_restored_at_once(earlier):
    with an_owner() as owner:
        owner.play(*earlier)
        owner.accept_older_rows()
        owner.do(owner.world.set_powered(owner.home, False))
        owner.do(owner.world.remove_node(owner.home))
        owner.do(owner.run.wait(RESTORE_SECONDS))
        assert owner.rows()
        assert "lacks the writes" in owner.problem("auto-restore").what


def test_a_service_that_may_start_empty_does_so_after_a_leave():
    with an_owner(when_lost="empty") as owner:
        cluster, before = owner.world.cluster, owner.rows()
        assert not plan_leave(cluster.view, cluster.nodes[owner.home].id, is_forced=False).warnings
        owner.accept_older_rows()
        owner.play("leave")
        assert before[0] not in owner.rows()


def test_a_node_without_data_leaves_unnoticed():
    with an_owner() as owner:
        cluster, before = owner.world.cluster, owner.run.serving()
        other = 3 - owner.home
        assert not plan_leave(cluster.view, cluster.nodes[other].id, is_forced=False).warnings
        owner.do(owner.world.leave(other))
        owner.wait_for_any_restore()
        assert (owner.run.serving(), owner.problems()) == (before, ())


def test_a_restore_is_announced_before_and_after_if_no_manager_has_heard_of_a_leave():
    with an_owner() as owner:
        owner.do(owner.world.set_powered(owner.home, False))
        owner.do(owner.run.wait(25))
        for command in ("status", f"why {WEB}"):
            output = " ".join(owner.do(enter(owner.run, command)).output.split())
            assert f"stackd restores volume app_data of {WEB} from a backup at" in output
            assert "without the data" not in output
        owner.accept_older_rows()
        owner.wait_for_any_restore()
        assert owner.rows()
        assert f"{WEB} lacks the writes to volume app_data from" in owner.type(f"why {WEB}")
        owner.follow(owner.problem("auto-restore").next, "check the data")
        assert "auto-restore" not in {problem.kind for problem in owner.problems()}
