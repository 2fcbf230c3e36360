"""Tests of the warning and the question before `stackd cluster leave`."""

import io
import json

import pytest

from stackd.api.node import LEAVE_CLUSTER, PLAN_LEAVE_CLUSTER
from stackd.api.views import WarningView
from stackd.api.views.volumes import LeavePlan
from stackd.base.errors import StackdError

MOVE = "`stackd volume move shop_data --to west`"
PLAN = LeavePlan(warnings=(WarningView(message="this node has the only copy", hint=MOVE),), effect="Its services wait.")
QUESTION = "Leave the cluster anyway?"


def has_left(stackd):
    return LEAVE_CLUSTER in dict(stackd.control.calls)


def fail_check(stackd, code):
    def refuse(_request):
        raise StackdError(code, "no answer")

    stackd.control.handlers[PLAN_LEAVE_CLUSTER] = refuse


@pytest.mark.parametrize("options", [(), ("--force",)])
@pytest.mark.parametrize("answer", ["y", "n"])
def test_a_terminal_is_asked_before_data_in_use_leaves(stackd, monkeypatch, answer, options):
    stackd.control.handlers[PLAN_LEAVE_CLUSTER] = lambda _: PLAN
    stackd.interactive = True
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))
    ended = stackd("cluster", "leave", *options)
    assert MOVE in ended.err
    assert QUESTION in ended.out + ended.err
    assert (ended.code == 0, has_left(stackd)) == (answer == "y", answer == "y")


@pytest.mark.parametrize("is_terminal", [False, True])
def test_a_script_or_yes_only_gets_the_warning(stackd, is_terminal):
    stackd.control.handlers[PLAN_LEAVE_CLUSTER] = lambda _: PLAN
    stackd.interactive = is_terminal
    ended = stackd("cluster", "leave", "-o", "json", *["--yes"] * is_terminal)
    assert ended.err.startswith(f"warning: this node has the only copy\n  hint: {MOVE}\nIts services wait.\n")
    assert (ended.code, json.loads(ended.out)["kind"], has_left(stackd)) == (0, "ResultList", True)


def test_a_node_without_data_leaves_without_a_question(stackd):
    stackd.interactive = True
    ended = stackd("cluster", "leave")
    assert (ended.code, ended.out, ended.err) == (0, "Node left the cluster.\n", "")


def test_a_check_that_fails_is_reported_and_the_node_leaves(stackd):
    fail_check(stackd, "daemon.leave.unchecked")
    ended = stackd("cluster", "leave")
    assert "cannot check whether this node has the only copy" in ended.err
    assert (ended.code, has_left(stackd)) == (0, True)


def test_a_forced_leave_needs_no_answer(stackd):
    fail_check(stackd, "daemon.leave.unchecked")
    stackd.interactive = True
    ended = stackd("cluster", "leave", "--force")
    assert (ended.code, ended.err, has_left(stackd)) == (0, "", True)
