"""Tests of `stackd status`, `sync`, `events` and `service logs`."""

from __future__ import annotations

import json
from collections.abc import Iterator
from datetime import UTC, datetime

import msgspec
import pytest

from stackd.api.control.applications import APPLICATIONS, ApplicationStatus
from stackd.api.control.commits import COMMIT_RESULT, CommitResultView, CommitState
from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.control.revisions import EndingView, EvidenceView
from stackd.api.control.service import WATCH, EventsRequest, SyncRequest
from stackd.api.control.urls import NOT_LISTENING_YET, URLS, Urls, UrlView
from stackd.api.views import HoldView, LogLineView, WarningView
from stackd.api.views.problems import CLOSED_PORTS
from stackd.base.errors import Unavailable
from stackd.base.time import MILLISECOND, MINUTE, SECOND
from stackd.base.waiting import KEEPS_ITS_PASSWORD
from stackd.cli.core import reconnect
from stackd.cli.core.invocation import Invocation
from stackd.cli.main import run
from stackd.manager.views.sources.problems import source_problems
from stackd.manager.views.stacks.warnings import stack_problems
from tests.support.fakes.cli_runner import NOW, CliRunner
from tests.support.fakes.control_service import (
    a_problem,
    a_revision,
    a_service,
    a_source,
    a_stack,
    a_status,
    an_ending,
    some_services,
)
from tests.unit.cli.commands.sources.status_support import EVENT


def a_line(line: str, **fields: str) -> LogLineView:
    given = {"at": "2026-05-01T11:59:00.000Z", "task": "shop_web.1", "node": "east", "stream": "stdout"} | fields
    return LogLineView(line=line, **given)  # type: ignore[arg-type]  # all values are strings


def test_status_shows_health_and_sync_if_the_manager_has_failed_to_find_the_states(stackd: CliRunner) -> None:
    stackd.control.handlers[APPLICATIONS] = lambda _: ApplicationStatus(status=stackd.control.state)
    assert stackd("status").out == (
        "APPLICATION   HEALTH    SYNC     REVISION\n"
        "shop          healthy   synced   8c0d2e1f9a7b\n"
        "\n"
        "SOURCE   KIND   LOCATION                                      REVISION       STATE       LAST LOOK\n"
        "main     git    https://git.example.org/ops.git@main:stacks   8c0d2e1f9a7b   converged   10 seconds ago\n"
        "\n"
        "Cluster    c1uster (1 node, 1 ready, leader east)\n"
    )


def test_status_json_reports_convergence_per_stack(stackd: CliRunner) -> None:
    stackd.control.state = a_status(stacks=(a_stack(), a_stack("blog", converged=False)))
    document = json.loads(stackd("status", "-o", "json").out)
    assert document["kind"] == "Status"
    assert {stack["name"]: stack["converged"] for stack in document["stacks"]} == {"shop": True, "blog": False}
    assert {"sync", "health", "sources"} <= document.keys()


def test_status_prints_problems_with_log_lines_and_a_hint(stackd: CliRunner) -> None:
    failing = a_problem(revision="8c0d2e1f9a7b4c5d", file="shop/stack.yaml", line=6)
    known = a_problem(level="know", kind="warning", what="services are apart", why="", since=None, evidence=(), next="")
    stackd.control.state = a_status(problems=(failing, known))
    head, problem, warning, *_ = stackd("status").out.split("\n\n")
    assert head.startswith("APPLICATION")
    assert problem == (
        "problem: shop_web.1 failed 3 times: task: non-zero exit (1) (about a minute ago)\n"
        "  | no such table: carts\n"
        "  last changed by 8c0d2e1f9a7b: shop/stack.yaml:6\n"
        "  hint: `stackd logs shop_web` shows its log"
    )
    assert warning == "warning: services are apart"


def test_status_prints_only_the_first_ten_problems(stackd: CliRunner) -> None:
    stackd.control.state = a_status(problems=(a_problem(),) * 14)
    out = stackd("status").out
    assert out.count("problem: shop_web.1") == 10
    assert "problem: 4 more; run `stackd status -o json` to list all" in out
    assert len(json.loads(stackd("status", "-o", "json").out)["problems"]) == 14


def test_status_shows_stack_removals_awaiting_approval_as_a_problem_and_in_the_source_row(stackd: CliRunner) -> None:
    source = a_source(held_prune=("blog",), standing="held-back", moved=True)
    stackd.control.state = a_status(
        sources=(source,), sync="out-of-sync", converged=False, held_back=("blog",), problems=tuple(source_problems(source))
    )
    _, note, sources, _ = stackd("status").out.split("\n\n")
    assert "waiting for approval" in sources
    assert note.startswith(
        "problem: source main points to a new location, which lacks blog: the removal is waiting for approval"
    )


def test_sync_command_syncs_only_the_named_git_source_and_prints_the_status(stackd: CliRunner) -> None:
    ended = stackd("sync", "main", "--approve-prune")
    assert ended.code == 0
    assert stackd.control.requests == [SyncRequest(source="main", approve_prune=True), APPLICATIONS]
    assert ended.out.startswith("APPLICATION")


def test_sync_wait_prints_the_urls_of_the_sources_stacks(stackd):
    stackd.control.state = a_status(stacks=(a_stack(name="shop", source="main"), a_stack(name="manual", source="")))
    stackd.control.service_list, stackd.control.pushed = (a_service(),), ([a_service()],)
    stackd.control.handlers[URLS] = lambda asked: Urls(
        items=tuple(UrlView(service="web", stack=one, url=f"http://{one}.test") for one in asked.stacks)
    )
    assert stackd("sync", "--wait").out.endswith("URLs:\n  web  http://shop.test\n")
    assert [one["url"] for one in json.loads(stackd("sync", "--wait", "-o", "json").out)["urls"]] == ["http://shop.test"]


@pytest.mark.parametrize("is_covered", [False, True])
def test_sync_wait_leaves_out_what_a_launch_deals_with_itself(stackd, capsys, is_covered):
    stackd.control.state = a_status(sources=(a_source(),), stacks=(a_stack(name="shop", source="main"),))
    stackd.control.service_list, stackd.control.pushed = (a_service(),), ([a_service()],)
    url = UrlView(service="web", stack="shop", url="http://shop.test", message="nothing listens yet", kind=NOT_LISTENING_YET)
    warning = WarningView(message="keeps db:5432 closed", hint="", kind=CLOSED_PORTS)
    result = CommitResultView(
        commit="one", state=CommitState.CONVERGED, message="", warnings=(warning,), ending=an_ending("converged")
    )
    stackd.control.handlers |= {URLS: lambda _: Urls(items=(url,)), COMMIT_RESULT: lambda _: result}
    invocation = Invocation(connect=stackd.control.connect, environment=stackd.environment)
    if is_covered:
        invocation.covered_kinds.update((CLOSED_PORTS, NOT_LISTENING_YET))
    assert run(("sync", "--wait"), invocation) == 0
    said = "".join(capsys.readouterr())
    assert (url.message in said, warning.message in said) == (not is_covered, not is_covered)


def test_sync_wait_exits_with_6_if_the_commit_is_reverted(stackd: CliRunner) -> None:
    stackd.control.state = a_status(sources=(a_source(seen="bad", reverts=True),))
    stackd.control.service_list = (a_service(spec_version=5),)
    ending = EndingView(state="rolled_back", decision="done", failed="r2", revert="r3")
    reverted = some_services([a_service(spec_version=6, revision="r3")], ending=ending)
    usual = dict(stackd.control.handlers)
    stackd.control.handlers[WATCH] = lambda _: [reverted]
    task = EvidenceView(task="shop_web.1", node="east", at=None, message="no such image", exit_code=None, last_lines=())
    failed = a_revision(id="r2", commit="bad", result="failed", message="shop_web: no such image", evidence=(task,))
    stackd.control.revision_list = (a_revision(id="r3", commit="good", back_from="bad", principal="system:stackd"), failed)
    ended = stackd("sync", "--wait")
    assert ended.code == 6
    assert "source main was reverted to good: shop_web: no such image" in ended.err
    as_json = stackd("sync", "--wait", "-o", "json")
    assert '"subject":"shop_web"' in "".join((as_json.out + as_json.err).split()), "the problems outlast the revert"

    stackd.control.handlers = usual
    hold = HoldView(commit="bad", principal="system:stackd", at=None)
    stackd.control.state = a_status(
        sources=(a_source(seen="bad", label="good", hold=hold, stacks=("shop",), held_stacks=("shop",)),)
    )
    stackd.control.service_list, stackd.control.pushed = (a_service(),), ([a_service()],)
    ended = stackd("sync", "--wait")
    assert ended.code == 6, "the commit was reverted before the wait began"
    assert "bad: rolled back to good" in ended.err
    assert "running  rolled back\n" in ended.err


@pytest.mark.parametrize("result", ["failed", "converged"])
def test_sync_wait_after_a_manual_rollback_of_the_newest_commit_exits_with_6(stackd: CliRunner, result) -> None:
    hold = HoldView(commit="new", principal="local-user:ann", at=None)
    stackd.control.state = a_status(sources=(a_source(seen="new", label="old", hold=hold),))
    stackd.control.revision_list = (a_revision(commit="old", back_from="new"), a_revision(commit="new", result=result))
    stackd.control.service_list, stackd.control.pushed = (a_service(),), ([a_service()],)
    assert stackd("sync", "--wait").code == 6


def test_sync_fails_if_the_source_has_an_error(stackd: CliRunner) -> None:
    stackd.control.state = a_status(sources=(a_source(error="no such ref", error_code="git.ref.unknown"),))
    ended = stackd("sync")
    assert ended.code == 1
    assert "error[git.ref.unknown]: source main: no such ref" in ended.err


def test_events_prints_one_line_per_event(stackd: CliRunner) -> None:
    stackd.control.event_list = (EVENT,)
    ended = stackd("events", "--stack", "shop", "--limit", "5")
    assert ended.out == ("2026-05-01T11:59:00.000Z  rollout.paused              shop_web  1 of 3 tasks failed  (source:main)\n")
    assert stackd.control.requests == [EventsRequest(limit=5, stack="shop")]


def test_events_shows_the_file_and_line_that_caused_an_event(stackd: CliRunner) -> None:
    stackd.control.event_list = (msgspec.structs.replace(EVENT, file="shop/stack.yaml", line=6),)
    assert stackd("events").out.endswith("3 tasks failed  (source:main, shop/stack.yaml:6)\n")


def test_events_since_omits_earlier_events(stackd: CliRunner) -> None:
    later = msgspec.structs.replace(EVENT, at="2026-05-01T11:59:30.000Z", kind="rollout.resumed")
    stackd.control.event_list = (EVENT, later)
    ended = stackd("events", "--since", "2026-05-01T11:59:10Z")
    assert [line.split()[1] for line in ended.out.splitlines()] == ["rollout.resumed"]
    assert stackd.control.requests == [EventsRequest(limit=1_000)]


def test_events_until_omits_later_events_before_the_limit_counts(stackd: CliRunner) -> None:
    times = ("11:57", "11:58", "11:59")
    stackd.control.event_list = tuple(msgspec.structs.replace(EVENT, at=f"2026-05-01T{at}:00.000Z") for at in times)
    ended = stackd("events", "--until", "11:58:30", "--limit", "1")
    assert [line.split()[0] for line in ended.out.splitlines()] == ["2026-05-01T11:58:00.000Z"]
    assert stackd("events", "--until", "11:58", "--follow").code == 64


def test_events_follow_prints_one_json_object_per_line(stackd: CliRunner) -> None:
    stackd.control.event_list = (EVENT, EVENT)
    lines = stackd("events", "--follow", "-o", "json").out.splitlines()
    assert [json.loads(line)["kind"] for line in lines] == ["rollout.paused", "rollout.paused"]


def test_events_without_follow_prints_a_json_list(stackd: CliRunner) -> None:
    stackd.control.event_list = (EVENT,)
    document = json.loads(stackd("events", "-o", "json").out)
    assert (document["kind"], len(document["items"])) == ("EventList", 1)


def test_service_logs_prefixes_lines_with_task_and_node(stackd: CliRunner) -> None:
    stackd.control.log_lines = (a_line("up"), a_line("oh", task="shop_web.12", stream="stderr"), a_line("ready"))
    ended = stackd("service", "logs", "shop_web")
    assert ended.out == "shop_web.1@east | up\nshop_web.1@east  | ready\n"
    assert ended.err == "shop_web.12@east | oh\n"


def test_service_logs_timestamps_prefixes_lines_with_their_time(stackd: CliRunner) -> None:
    stackd.control.log_lines = (a_line("up"),)
    out = stackd("service", "logs", "shop_web", "--timestamps").out
    assert out == "2026-05-01T11:59:00.000Z shop_web.1@east | up\n"


def test_service_logs_prints_a_warning_for_an_unreachable_node(stackd: CliRunner) -> None:
    stackd.control.log_lines = (a_line("", warning="the node is away"), a_line("up"))
    ended = stackd("service", "logs", "shop_web")
    assert ended.err == "warning: shop_web.1@east: the node is away\n"
    assert ended.out == "shop_web.1@east | up\n"


def test_service_logs_follow_resumes_after_a_lost_connection_without_duplicates(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reconnect, "RETRY_SECONDS", 0.001)
    first, second = a_line("tick"), a_line("tick", at="2026-05-01T11:59:01.500Z")
    third = a_line("tock", at="2026-05-01T11:59:01.500Z")
    asked: list[LogsRequest] = []

    def logs(request: LogsRequest) -> Iterator[list[LogLineView]]:
        asked.append(request)
        if len(asked) == 1:
            yield [first, second]
            raise Unavailable("api.no_daemon", "no daemon answers")
        yield [second, second, third]

    stackd.control.handlers[LOGS] = logs
    ended = stackd("service", "logs", "shop_web", "--follow", "--tail", "2")
    assert [line.partition(" | ")[2] for line in ended.out.splitlines()] == ["tick", "tick", "tick", "tock"]
    since = int(datetime(2026, 5, 1, 11, 59, 1, 500_000, UTC).timestamp() * 1000) * MILLISECOND
    assert asked[1] == LogsRequest(name="shop_web", follow=True, tail=-1, since_ns=since)


def test_service_logs_follow_fails_immediately_without_a_daemon(stackd: CliRunner) -> None:
    def logs(_request: LogsRequest) -> Iterator[list[LogLineView]]:
        raise Unavailable("api.no_daemon", "no daemon answers")

    stackd.control.handlers[LOGS] = logs
    assert stackd("service", "logs", "shop_web", "--follow").code == 1


def test_service_logs_since_accepts_a_duration_or_a_timestamp(stackd: CliRunner) -> None:
    stackd("service", "logs", "shop_web", "--since", "10m", "--tail", "5", "--follow")
    stackd("service", "logs", "shop_web", "--since", "2026-05-01T11:59:00Z")
    ten_minutes, a_time = stackd.control.requests
    assert ten_minutes == LogsRequest(name="shop_web", follow=True, tail=5, since_ns=NOW - 10 * MINUTE)
    assert a_time == LogsRequest(name="shop_web", since_ns=NOW - 60 * SECOND)
    assert stackd("service", "logs", "shop_web", "--since", "yesterday").code == 64


def test_status_shows_a_warning_of_a_healthy_stack_with_its_hint(stackd: CliRunner) -> None:
    warning = WarningView(message="services are apart", hint="keep them together")
    stack = a_stack(warnings=(warning,))
    stackd.control.state = a_status(stacks=(stack,), problems=tuple(stack_problems(stack)))
    assert "\n\nwarning: services are apart\n  hint: keep them together\n" in stackd("status").out


def test_sync_names_the_live_commit_and_a_password_that_the_database_keeps(stackd: CliRunner) -> None:
    warning = f"POSTGRES_PASSWORD of shop_db changes, but a database with data {KEEPS_ITS_PASSWORD}"
    stackd.control.state = a_status(sources=(a_source(subject="Add the basket", warnings=(warning,)),))
    stackd.control.service_list, stackd.control.pushed = (a_service(),), ([a_service()],)
    ended = stackd("sync", "main", "--wait")
    assert 'Live commit of main: 8c0d2e1f9a7b "Add the basket"\nConverged on main' in ended.out
    assert ended.err.startswith(f"warning: {warning}")
