"""Tests of the text and JSON output of `stackd why`."""

from __future__ import annotations

import json

from stackd.api.control.why import WHY, NodeVerdictView, StepView, WaitingView, WhyView
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_problem

FOUND = WhyView(
    name="shop_web",
    service="shop_web",
    health="degraded",
    sentence="shop_web.3 can't be placed",
    problem=a_problem(evidence=(), effect="2 of 3 tasks run"),
    waiting=(
        WaitingView(
            task="shop_web.3",
            why="no suitable node",
            since="2026-05-01T11:59:00.000Z",
            nodes=(
                NodeVerdictView(node="east", reasons=("it is drained",), change="`stackd node update`"),
                NodeVerdictView(node="west", reasons=("it is down", "it is small")),
            ),
            nearest="`stackd node update`",
            more=1,
        ),
    ),
    steps=(
        StepView(
            at="2026-05-01T11:58:00.000Z",
            task="shop_web.1",
            step="moved",
            why="the node is down",
            node="east",
            before="west",
        ),
        StepView(
            at="2026-05-01T11:00:00.000Z",
            task="shop_web.1",
            step="replaced",
            why="the service has changed",
            node="west",
            revision="8c0d2e1f9a7b4c5d",
            file="shop/stack.yaml",
            line=6,
        ),
    ),
)


def test_why_command_shows_why_each_node_cannot_run_a_task_with_fixes_and_task_history(stackd: CliRunner) -> None:
    stackd.control.handlers[WHY] = lambda asked: FOUND if asked.name == "shop_web" else None
    assert stackd("why", "shop_web").out == (
        "problem: shop_web.1 failed 3 times: task: non-zero exit (1) (about a minute ago)\n"
        "  now: 2 of 3 tasks run\n"
        "  hint: `stackd logs shop_web` shows its log\n"
        "\n"
        "shop_web.3 and 1 more: no suitable node (about a minute ago)\n"
        "NODE   WHY NOT                   WHAT WOULD HELP\n"
        "east   it is drained             `stackd node update`\n"
        "west   it is down; it is small\n"
        "\n"
        "TASK         WHAT                      WHEN                WHY\n"
        "shop_web.1   moved from west to east   2 minutes ago       the node is down\n"
        "shop_web.1   replaced on west          about an hour ago   the service has changed (8c0d2e1f9a7b shop/stack.yaml:6)\n"
    )


def test_why_command_json_includes_all_reasons_that_nodes_cannot_run_a_task(stackd: CliRunner) -> None:
    stackd.control.handlers[WHY] = lambda _: FOUND
    document = json.loads(stackd("why", "shop_web", "-o", "json").out)
    assert document["kind"] == "Why"
    assert document["waiting"][0]["nodes"][1] == {"node": "west", "reasons": ["it is down", "it is small"], "change": ""}
