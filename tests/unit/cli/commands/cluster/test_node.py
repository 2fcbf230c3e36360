"""Tests of the `stackd node` commands: looking up nodes, updating them and waiting for the change."""

from __future__ import annotations

import json

import pytest

from stackd.api.cluster import UPDATE_NODE, RemoveNodeRequest, UpdateNodeRequest
from stackd.api.control.service import NODES, TASKS, VERSION, ListRequest
from stackd.api.control.sources import SOURCES, SourcesView
from stackd.api.node import LOCAL_NODE
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, Unavailable
from stackd.cli.wait import poll
from stackd.engine.state.values import Availability, Role
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_local_node, a_node, a_source, a_task

EAST = a_node()
WEST = a_node(id="w" * 25, hostname="west", self_=False, role="worker", manager_status="", certificate_role="worker", tasks=0)
JOINING = a_node(id="w" * 25, hostname="west", role="manager", manager_status="", certificate_role="worker")
JOINED = a_node(id="w" * 25, hostname="west", role="manager", manager_status="reachable", certificate_role="manager")


@pytest.fixture(autouse=True)
def nodes(stackd: CliRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    stackd.control.node_list = (EAST, WEST)
    monkeypatch.setattr(poll, "POLL_INTERVAL_SECONDS", 0.0)


def updates(stackd: CliRunner) -> list[UpdateNodeRequest]:
    return [request for request in stackd.control.requests if isinstance(request, UpdateNodeRequest)]


def test_node_ls_marks_the_connected_node_rather_than_the_leader(stackd: CliRunner) -> None:
    stackd.control.connected_node_id = WEST.id
    _, east, west = stackd("node", "ls").out.splitlines()
    assert "*" not in east
    assert west.startswith("wwwwwwwwwwww *")
    items = json.loads(stackd("node", "ls", "-o", "json").out)["items"]
    assert [item["self"] for item in items] == [False, True]


def test_node_ls_prints_node_problems_below_the_table(stackd: CliRunner) -> None:
    reason = "no answer from its Docker engine"
    stackd.control.node_list = (EAST, a_node(id=WEST.id, hostname="west", state="down", message=reason))
    assert stackd("node", "ls").out.endswith(f"\n\nwest: {reason}\n")


@pytest.mark.parametrize("name", ["east", "n0de5m1q", "n0de5m1q0x8c2z7b4n6a9s1d3", "self"])
def test_node_inspect_accepts_a_hostname_id_id_prefix_or_self(stackd: CliRunner, name: str) -> None:
    assert "Hostname:         east\n" in stackd("node", "inspect", name).out


def test_node_inspect_rejects_unknown_and_ambiguous_names(stackd: CliRunner) -> None:
    assert "error[node.unknown]" in stackd("node", "inspect", "north").err
    stackd.control.node_list = (EAST, a_node(id="x" * 25))
    ended = stackd("node", "inspect", "east")
    assert ended.code == 3
    assert "error[node.ambiguous]" in ended.err


def test_node_inspect_prints_the_node_details(stackd: CliRunner) -> None:
    stackd.control.node_list = (a_node(certificate_role="worker", certificate_until="2026-07-30T12:00:00.000Z"),)
    page = stackd("node", "inspect").out
    for line in (
        "Status:           Ready",
        "Role:             worker, becoming manager",
        "Manager status:   Leader",
        "Labels:           disk=ssd",
        "Certificate:      valid for 3 months",
    ):
        assert f"{line}\n" in page


def test_node_ps_requests_tasks_by_node_id(stackd: CliRunner) -> None:
    stackd.control.task_list = (a_task(),)
    assert "shop_web.1" in stackd("node", "ps", "west", "--no-history").out
    assert ListRequest(node=WEST.id, history=False) in stackd.control.requests


def test_node_drain_waits_until_no_tasks_are_running(stackd: CliRunner) -> None:
    tasks = [a_task(), a_task(2, state="shutdown")]
    stackd.control.task_list = tasks

    def stop(_seconds: float) -> None:
        tasks[0] = a_task(state="shutdown")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(poll.time, "sleep", stop)
        ended = stackd("node", "update", "--availability", "drain", "west")
    assert (ended.code, ended.out, ended.err) == (0, "west\n", "west: 1 task left\nwest: drained\n")
    assert updates(stackd) == [UpdateNodeRequest(name=WEST.id, availability=Availability.DRAIN)]


def test_node_drain_timeout_exits_with_4_and_says_that_the_change_continues(stackd: CliRunner) -> None:
    stackd.control.task_list = (a_task(),)
    ended = stackd("node", "update", "--availability", "drain", "west", "--timeout", "1ms")
    assert ended.code == 4
    assert "hint: the change continues; run `stackd node ls`, or" in ended.err


def test_node_update_adds_and_removes_labels(stackd: CliRunner) -> None:
    assert (
        stackd("node", "update", "--label-add", "disk=ssd", "--label-add", "gpu", "--label-rm", "old", "west").out == "west\n"
    )
    assert updates(stackd) == [UpdateNodeRequest(name=WEST.id, labels={"disk": "ssd", "gpu": ""}, labels_removed=("old",))]


def test_node_update_without_options_is_a_usage_error(stackd: CliRunner) -> None:
    assert stackd("node", "update", "west").code == 64


def test_node_promote_waits_until_the_node_is_a_reachable_manager(stackd: CliRunner) -> None:
    stackd.control.node_polls = [(EAST, WEST), (EAST, JOINING), (EAST, JOINED)]
    ended = stackd("node", "promote", "west")
    assert (ended.out, ended.err) == ("west is a manager\n", "west: becoming a manager\nwest: manager\n")
    assert updates(stackd) == [UpdateNodeRequest(name=WEST.id, role=Role.MANAGER)]


def test_node_demote_handles_several_nodes_sequentially(stackd: CliRunner) -> None:
    east = a_node(role="worker", manager_status="", certificate_role="worker")
    stackd.control.node_list = (east, WEST)
    assert stackd("node", "demote", "east", "west").out == "east is a worker\nwest is a worker\n"
    places = [place for place, request in enumerate(stackd.control.requests) if isinstance(request, UpdateNodeRequest)]
    assert NODES in stackd.control.requests[places[0] : places[1]]


def test_node_demote_does_not_wait_for_the_certificate_of_a_down_node(stackd: CliRunner) -> None:
    gone = a_node(role="worker", manager_status="", certificate_role="manager", state="down")
    stackd.control.node_list = (gone,)
    assert stackd("node", "demote", "east", "--timeout", "1s").code == 0


def test_node_demote_self_waits_until_the_local_node_is_a_worker(stackd: CliRunner) -> None:
    control = stackd.control
    control.connected_node_id = EAST.id
    here = [a_local_node("manager", message="changing its role"), a_local_node("worker")]

    def refuse(_request: Empty) -> object:
        raise Refused("daemon.not_a_manager", "this node is a worker")

    def update(_request: UpdateNodeRequest) -> object:
        control.handlers |= {VERSION: refuse, NODES: refuse}
        return EAST

    control.handlers |= {UPDATE_NODE: update, LOCAL_NODE: lambda _: here.pop(0)}
    assert stackd("node", "demote", "self").out == "east is a worker\n"
    assert here == []


def test_node_drain_fails_if_access_is_denied_while_waiting(stackd: CliRunner) -> None:
    def refuse(_request: ListRequest) -> object:
        raise Refused("api.access.denied", "not allowed any more")

    stackd.control.handlers[TASKS] = refuse
    assert stackd("node", "update", "--availability", "drain", "west").code == 3


def test_node_demote_prints_the_quorum_error_from_the_manager(stackd: CliRunner) -> None:
    def refuse(_request: UpdateNodeRequest) -> object:
        raise Refused("node.demote.quorum", "they could not agree on anything", hint="bring the others back first")

    stackd.control.handlers[UPDATE_NODE] = refuse
    ended = stackd("node", "demote", "east")
    assert ended.code == 3
    assert ended.err == "error[node.demote.quorum]: they could not agree on anything\n  hint: bring the others back first\n"


def test_node_promote_retries_polling_while_there_is_no_leader(stackd: CliRunner) -> None:
    answers = [Unavailable("manager.no_leader", "nobody leads"), None]
    nodes = stackd.control.handlers[NODES]

    def now_and_then(request: Empty) -> object:
        asked = stackd.control.requests.count(NODES)
        if asked == 2 and (failure := answers.pop(0)) is not None:
            raise failure
        return nodes(request)

    stackd.control.node_polls = [(EAST, WEST), (EAST, JOINED)]
    stackd.control.handlers[NODES] = now_and_then
    assert stackd("node", "promote", "west").code == 0
    assert not [one for one in answers if one]


def test_node_rm_names_the_command_that_replaces_a_named_builder(stackd: CliRunner) -> None:
    sources = (
        a_source(name="named", builder="entry", builder_id=WEST.id),
        a_source(name="automatic", builder="west", builder_id=WEST.id, auto_builder=True),
        a_source(name="elsewhere", builder="east", builder_id=EAST.id),
    )
    stackd.control.handlers[SOURCES] = lambda _: SourcesView(items=sources)
    (warning,) = stackd("node", "rm", "--force", "west").err.splitlines()
    assert "`stackd source update named --auto-builder`" in warning


def test_node_rm_sends_the_node_id(stackd: CliRunner) -> None:
    stackd.control.handlers[SOURCES] = lambda _: SourcesView(items=())
    assert stackd("node", "rm", "--force", "west").out == "west\n"
    assert stackd.control.requests[-1] == RemoveNodeRequest(name=WEST.id, force=True)
