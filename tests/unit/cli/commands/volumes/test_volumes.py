"""Tests of `stackd volume ls|inspect|release|rm`, and of the volume warning when draining a node."""

from __future__ import annotations

import io
import json

import pytest

from stackd.api.cluster import UpdateNodeRequest
from stackd.api.control.actions import PLAN_ACTION
from stackd.api.control.backups import MOVE_VOLUME, MovedView, MoveProgress
from stackd.api.control.plans import PLAN_NODE_LOSS, CommandPlan, DrainStopView, NodeLossView
from stackd.api.control.service import SERVICES, Services
from stackd.api.control.volumes import ReleaseVolumeRequest, RemoveVolumeRequest
from stackd.api.views import BackupView, MirrorView, VolumeView
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_node, a_service


def a_copy(node: str = "east", **fields: object) -> VolumeView:
    given = {"name": "shop_data", "node_state": "ready", "state": "current", "used_by": ("shop_db.1",), "since": None} | fields
    return VolumeView(node=node, node_id=node * 5, **given)


def test_volume_ls_shows_each_per_node_copy_of_a_volume_and_the_tasks_that_use_it(stackd: CliRunner) -> None:
    stackd.control.volume_list = (a_copy(node_state="down"), a_copy("west", state="stale", used_by=()))
    assert stackd("volume", "ls").out == (
        "NAME        NODE          STATE     USED BY     WRITTEN SINCE   LAST BACKUP\n"
        "shop_data   east (down)   current   shop_db.1\n"
        "shop_data   west          stale\n"
    )
    assert stackd("volume", "ls", "-o", "name").out == "shop_data\n"
    assert [one["node"] for one in json.loads(stackd("volume", "inspect", "shop_data", "-o", "json").out)["items"]] == [
        "east",
        "west",
    ]


def test_volume_inspect_fails_for_an_unknown_volume(stackd: CliRunner) -> None:
    ended = stackd("volume", "inspect", "nothing")
    assert ended.code == 1
    assert "no volume named" in ended.err


def test_volume_release_and_rm_send_the_given_options(stackd: CliRunner) -> None:
    assert stackd("volume", "abandon", "shop_data", "--to", "west").code == 0
    assert stackd("volume", "rm", "shop_data", "--node", "east").code == 0
    assert [one for one in stackd.control.requests if isinstance(one, ReleaseVolumeRequest | RemoveVolumeRequest)] == [
        ReleaseVolumeRequest(name="shop_data", to="west"),
        RemoveVolumeRequest(name="shop_data", node="east"),
    ]


@pytest.mark.parametrize(("answer", "options", "is_sent"), [("n", (), False), ("y", (), True), ("n", ("--yes",), True)])
def test_choosing_a_copy_of_a_waiting_mirror_names_the_risk_and_asks(stackd, monkeypatch, answer, options, is_sent):
    mirror = MirrorView(id="m1", state="waiting", volumes=("shop_data",), has_fault=True, message="east is down")
    stackd.control.volume_list = (a_copy(mirror=mirror),)
    stackd.interactive = True
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))
    ended = stackd("volume", "abandon", "shop_data", "--to", "west", *options)
    assert "The data on west may lack confirmed writes" in " ".join(ended.err.split())
    assert any(isinstance(one, ReleaseVolumeRequest) for one in stackd.control.requests) is is_sent


def test_node_drain_warns_about_tasks_with_volumes_on_the_node(stackd: CliRunner) -> None:
    west, away = a_node(id="west" * 5, hostname="west"), a_node(id="away" * 5, hostname="away", state="down")
    stackd.control.node_list = (a_node(id="east" * 5, hostname="east"), away, west)
    other, theirs = a_copy(name="shop_mail", used_by=("shop_mail.1", "shop_mail.2")), a_copy("west", used_by=("shop_db.2",))
    stackd.control.volume_list = (a_copy(name="agent", used_by=("shop_agent",)), a_copy(), other, theirs)
    ended = stackd("node", "update", "--availability", "drain", "east", "--detach")
    assert ended.code == 0
    assert ended.err == (
        "These tasks will stop until east is active again, unless you move their volumes first:\n"
        "  shop_db.1: `stackd volume move shop_data --node east --to west`\n"
        "  shop_mail.1, shop_mail.2: `stackd volume move shop_mail --to west`\n"
    )


def test_names_for_scripts_leave_out_what_cannot_be_backed_up(stackd: CliRunner) -> None:
    stackd.control.volume_list = (a_copy(name="/srv/logs", can_back_up=False), a_copy(name="/srv/up"), a_copy())
    assert stackd("volume", "ls", "-o", "name").out == "/srv/up\nshop_data\n"
    assert "/srv/logs" in stackd("volume", "ls").out


def test_any_spelling_of_a_path_names_its_host_folder(stackd: CliRunner) -> None:
    stackd.control.volume_list = (a_copy(name="/srv/up"),)
    assert stackd("volume", "inspect", "/srv/up/").code == 0
    assert stackd("volume", "rm", "//srv/./up").code == 0
    assert RemoveVolumeRequest(name="/srv/up") in stackd.control.requests


def test_volume_ls_says_never_if_every_backup_has_failed(stackd: CliRunner) -> None:
    nothing = {"at": None, "snapshot": "", "size_bytes": 0, "added_bytes": 0, "held_seconds": 0}
    backup = BackupView(volume="shop_data", node="east", target="nas", failed_at=None, error="disk full", **nothing)
    stackd.control.volume_list = (a_copy(backup=backup),)
    assert stackd("volume", "ls").out.endswith(" never (last attempt failed)\n")


@pytest.mark.parametrize(
    ("failures", "code"),
    [([4, 4, 4, 5], 5), ([4, 4, 4, 0], 0), ([0, 1, 2, 0], 0)],
    ids=["fails-again", "recovers", "fails-only-while-it-starts"],
)
def test_volume_move_ends_early_only_if_a_failing_service_fails_again(stackd: CliRunner, monkeypatch, failures, code) -> None:
    states = iter(a_service("shop_db", converged=not count, failures=count) for count in failures)
    monkeypatch.setattr("stackd.cli.wait.poll.POLL_INTERVAL_SECONDS", 0)
    stackd.control.volume_list = (a_copy(),)
    moved = MovedView(volumes=("shop_data",), node="west", source="east")
    stackd.control.handlers[SERVICES] = lambda _: Services(items=(next(states),))
    stackd.control.handlers[MOVE_VOLUME] = lambda _: iter([MoveProgress(moved=moved)])
    ended = stackd("volume", "move", "shop_data", "--to", "west")
    assert (ended.code, next(states, None)) == (code, None)
    assert ("the volume is ready, but shop_db still fails" in ended.err) == bool(code)


@pytest.mark.parametrize(("options", "code"), [((), 3), (("--yes",), 0)])
def test_script_needs_yes_to_drain_a_node_with_undeclared_data(stackd: CliRunner, options, code) -> None:
    stop = DrainStopView(
        task="shop_web.1", data="the anonymous volume at /www", choices=("move", "lose"), volume="shop_web.1.ab"
    )
    stackd.control.node_list = (a_node(id="east" * 5, hostname="east"),)
    stackd.control.volume_list = (a_copy(name=stop.volume, used_by=(stop.task,)),)
    stackd.control.handlers[PLAN_NODE_LOSS] = lambda _: NodeLossView(node="east", services=(), stops=(stop,))
    ended = stackd("node", "update", "--availability", "drain", "east", "--detach", *options)
    assert ended.code == code
    assert ended.err.splitlines()[1] == "  shop_web.1 has the anonymous volume at /www: move; or lose"
    assert any(isinstance(request, UpdateNodeRequest) for request in stackd.control.requests) is (code == 0)


@pytest.mark.parametrize(("options", "code"), [((), 3), (("--yes",), 0), (("--dry-run",), 0)])
def test_script_needs_yes_to_drain_a_node_with_a_database(stackd: CliRunner, options, code) -> None:
    stackd.control.node_list = (a_node(id="east" * 5, hostname="east"),)
    stackd.control.volume_list = (a_copy(),)
    loss = NodeLossView(node="east", services=(), databases=("shop_db.1", "wiki_db"))
    stackd.control.handlers[PLAN_NODE_LOSS] = lambda _: loss
    stackd.control.handlers[PLAN_ACTION] = lambda _: CommandPlan(lines=("~ shop_db",), digest="")
    ended = stackd("node", "update", "--availability", "drain", "east", "--detach", *options)
    assert ended.code == code
    assert "  shop_db.1: `stackd volume move shop_data --to NODE`\n  wiki_db is a database that no other" in ended.err
    assert ("needs --yes to stop shop_db.1, wiki_db" in ended.err) is (options == ("--dry-run",))
    assert any(isinstance(request, UpdateNodeRequest) for request in stackd.control.requests) is (options == ("--yes",))


def a_mirror(state="whole", **fields):
    given = {"volumes": ("shop_data",), "primary": "east", "secondary": "west", "size_bytes": 4 << 30, "used_bytes": 1 << 30}
    return MirrorView(id="m", state=state, **given | fields)


def test_volumes_show_their_mirror_and_its_old_copies(stackd: CliRunner) -> None:
    mirror = a_mirror("catching-up", synced_percent=40, message="east is sending", left_on=("north",))
    stackd.control.volume_list = (a_copy(mirror=mirror), a_copy("north", state="stale", used_by=(), mirror=mirror))
    header, current, left = stackd("volume", "ls").out.splitlines()
    assert header.endswith("MIRROR")
    assert current.endswith("catching up (40%), with west")
    assert left.endswith("old copy")
    shown = " ".join(stackd("volume", "inspect", "shop_data").out.split())
    assert "Mirror: catching up (40%), on east and west: east is sending Mirror size: 25% of 4GiB" in shown
    assert json.loads(stackd("volume", "ls", "-o", "json").out)["items"][0]["mirror"]["synced_percent"] == 40


@pytest.mark.parametrize(
    ("mirror", "warning"),
    [
        (a_mirror(can_switch=True), ""),
        (a_mirror(), "west has the second copy, but takes no tasks: `stackd node update --availability active west`"),
        (a_mirror("alone", has_fault=True, choices=("bring west back",)), "is alone, and can't switch over: bring west back"),
    ],
)
def test_a_drain_warns_of_a_mirrored_volume_only_if_it_cannot_switch_over(stackd: CliRunner, mirror, warning) -> None:
    stackd.control.node_list = (a_node(id="east" * 5, hostname="east"),)
    stackd.control.volume_list = (a_copy(mirror=mirror),)
    said = stackd("node", "update", "--availability", "drain", "east", "--detach").err
    assert warning in said
    assert ("will stop" in said) is bool(warning)
    assert "volume move shop_data" not in said
