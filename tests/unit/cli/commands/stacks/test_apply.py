"""Tests of `stackd apply`: confirmation, waiting, and the exit code for each rollout result."""

from __future__ import annotations

import io
import itertools
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec import structs

from stackd.api.control.revisions import EndingView, Remaining, RevisionChangeView
from stackd.api.control.service import (
    HISTORY,
    SERVICES,
    WATCH,
    ApplyRequest,
    ApplyResponse,
    ListRequest,
    PlanRequest,
    Revisions,
    Services,
)
from stackd.api.control.urls import URLS, Urls, UrlView
from stackd.api.transport.contexts import Context, encode_token
from stackd.api.views import OutcomeView, ProblemView, ViolationView, WarningView
from stackd.base.errors import Refused, StackdError
from stackd.base.time import DAY
from stackd.engine.state.values import UserRole
from stackd.security.authority import CertificateAuthority
from stackd.security.identity import NodeKey, UserIdentity
from tests.support.fakes.cli_runner import NOW, CliRunner
from tests.support.fakes.control_service import (
    a_plan,
    a_revision,
    a_rollout,
    a_service,
    a_service_plan,
    a_source,
    a_stack,
    a_status,
    an_event,
    some_services,
)

SHOP = "name: shop\nservices:\n  web:\n    image: nginx:1.25\n"


@pytest.fixture
def shop(stackd: CliRunner, tmp_path: Path) -> str:
    """Write a stack file, and set up the fake daemon to accept it and converge immediately."""
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP)
    stackd.control.planned = a_plan(a_service_plan(action="create"))
    stackd.control.apply_response = ApplyResponse(revision="r2", changed=True, services=("shop_web",), submissions=(5,))
    stackd.control.pushed = ([a_service()],)
    return str(path)


def applied(stackd: CliRunner) -> list[ApplyRequest]:
    return [request for request in stackd.control.requests if isinstance(request, ApplyRequest)]


def test_apply_waits_until_all_services_converge(stackd: CliRunner, shop: str) -> None:
    stackd.control.pushed = ([a_service(converged=False, updated=0, running=0)], [a_service()])
    ended = stackd("apply", "-f", shop)
    assert ended.code == 0
    assert ended.out.startswith("Converged: 1 service in ")
    assert ended.err.splitlines() == [
        "Plan: 1 to create.",
        "shop_web  [----------] 0/3 up to date, 0 running",
        "shop_web  [##########] 3/3 up to date, 3 running  converged",
    ]


def test_apply_prints_the_first_urls_and_lists_all_in_json(stackd, shop):
    urls = tuple(UrlView(service="shop_web", stack="shop", url=f"http://{n}.test", message="HTTP only") for n in range(22))
    stackd.control.handlers[URLS] = lambda asked: Urls(items=urls if asked.stacks == ("shop",) else ())
    lines = stackd("apply", "-f", shop).out.splitlines()
    assert (lines[1], lines[-1]) == ("  shop_web  http://0.test  (HTTP only)", "  and 2 more; use `-o json` to list all")
    assert len(json.loads(stackd("apply", "-f", shop, "-o", "json").out)["urls"]) == 22


def test_apply_succeeds_although_the_urls_are_unavailable(stackd, shop):
    def refuse(_request):
        raise StackdError("api.call.failed", "no")

    stackd.control.handlers[URLS] = refuse
    ended = stackd("apply", "-f", shop)
    assert (ended.code, "cannot list the URLs" in ended.err) == (0, True)


def test_timeout_has_the_evidence_as_text_and_as_data(stackd, shop):
    problem = ProblemView(
        level="know", kind="failing", subject="shop_web", what="failed", task="shop_web.1", evidence=("no db\x1b[2J",)
    )
    stackd.control.pushed = ([a_service(converged=False, problem=problem)],)
    stackd.control.silent = True
    ended = stackd("apply", "-f", shop, "--timeout", "1s", "-o", "json")
    error = json.loads(ended.err.splitlines()[-1])
    assert (ended.code, ended.err.count("| no db"), "\x1b" in ended.err) == (4, 1, False)
    assert 'its log ends with "no db' in error["message"]
    assert error["problems"][0]["evidence"] == list(problem.evidence)


def test_failure_and_its_log_are_printed_once(stackd, shop):
    problem = ProblemView(level="act", kind="paused", subject="shop_web", what="paused", task="shop_web.1", evidence=("no db",))
    stackd.control.pushed = ([a_service(rollout=a_rollout("paused", message="exit 1"), problem=problem)],)
    ended = stackd("apply", "-f", shop)
    assert (ended.code, ended.err.count("exit 1"), ended.err.count("no db")) == (5, 1, 1)


def test_several_new_services_get_one_line_each_until_they_run(stackd, shop):
    names, new = ("shop_web", "shop_db"), {"converged": False, "health": "progressing", "running": 0, "updated": 0}
    stackd.control.apply_response = ApplyResponse(revision="r2", changed=True, services=names, submissions=(5,) * len(names))
    steps = ([a_service(name, message=step, **new) for name in names] for step in ("assigned", "preparing", "starting"))
    stackd.control.pushed = (*steps, list(map(a_service, names)))
    assert stackd("apply", "-f", shop).err.count("0 running") == 2


def test_apply_sends_the_stack_and_its_file_path(stackd: CliRunner, shop: str) -> None:
    stackd("apply", "-f", shop)
    (request,) = applied(stackd)
    assert [stack.name for stack in request.stacks] == ["shop"]
    assert request.files == (shop,)
    assert request.base_version == 0


def test_apply_does_not_repeat_unchanged_progress_lines(stackd: CliRunner, shop: str) -> None:
    waiting = a_service(converged=False, updated=1)
    stackd.control.pushed = ([waiting], [waiting, a_service("other")], [a_service()])
    assert stackd("apply", "-f", shop).err.count("1/3 up to date") == 1


def test_apply_exits_with_5_if_the_rollout_pauses(stackd: CliRunner, shop: str) -> None:
    stackd.control.pushed = ([a_service(rollout=a_rollout("paused", message="1 of 3 tasks failed"))],)
    ended = stackd("apply", "-f", shop)
    assert ended.code == 5
    assert "error[rollout.failed]: shop_web: 1 of 3 tasks failed" in ended.err
    assert "stackd service ps shop_web" in ended.err


def test_apply_exits_with_6_if_the_rollout_is_rolled_back(stackd: CliRunner, shop: str) -> None:
    returned = a_service(spec_version=6, rollout=a_rollout("rollback_completed"))
    stackd.control.handlers[WATCH] = lambda _: [some_services([returned], results={"r2": "rolled_back"})]
    assert stackd("apply", "-f", shop).code == 6


def test_apply_exits_with_7_and_names_the_user_whose_change_superseded_it(stackd: CliRunner, shop: str) -> None:
    stackd.control.apply_response = ApplyResponse(revision="r2", changed=True, services=("shop_web",), submissions=(5,))
    stackd.control.pushed = ([a_service(spec_version=5, converged=False)], [a_service(spec_version=6, revision="r3")])
    change = an_event(
        9, kind="service.changed", subject="shop_web", message="image: app:1 -> app:2", principal="local-user:bob"
    )
    stackd.control.event_list = (change,)
    ended = stackd("apply", "-f", shop, "-o", "json")
    assert (ended.code, ended.out) == (7, "")
    error = json.loads(ended.err.splitlines()[-1])
    assert error["code"] == "rollout.superseded"
    assert error["message"].endswith("shop_web: changed again before it converged by local-user:bob: image: app:1 -> app:2")


def test_apply_mentions_unrelated_stack_removals_that_await_approval(stackd: CliRunner, shop: str) -> None:
    assert "waiting" not in stackd("apply", "-f", shop).err
    stackd.control.state = a_status(held_back=("blog",), sources=(a_source(held_prune=("blog",)),))
    assert "blog is waiting for approval\n  hint: run `stackd sync main --approve-prune`" in stackd("apply", "-f", shop).err


def test_apply_timeout_exits_with_4_and_says_that_the_rollout_continues(stackd: CliRunner, shop: str) -> None:
    stackd.control.pushed = ([a_service(converged=False)],)
    stackd.control.silent = True
    ended = stackd("apply", "-f", shop, "--timeout", "50ms")
    assert ended.code == 4
    assert "the rollout continues" in ended.err


def test_apply_fails_if_the_daemon_closes_the_stream_of_rollout_updates(stackd: CliRunner, shop: str) -> None:
    stackd.control.pushed = ([a_service(converged=False)],)
    ended = stackd("apply", "-f", shop)
    assert ended.code == 1
    assert "cli.watch.ended" in ended.err


def test_apply_detach_returns_without_waiting(stackd: CliRunner, shop: str) -> None:
    stackd.control.pushed = ()
    ended = stackd("apply", "-f", shop, "--detach")
    assert (ended.code, ended.out) == (0, "Revision r2: deploying 1 service.\n")


def test_apply_waits_for_convergence_even_without_changes(stackd: CliRunner, shop: str) -> None:
    stackd.control.apply_response = ApplyResponse(revision="", changed=False, services=("shop_web",), submissions=(5,))
    stackd.control.pushed = ([a_service(rollout=a_rollout("paused"))],)
    ended = stackd("apply", "-f", shop)
    assert ended.code == 5
    assert "No changes" in ended.err


def test_apply_prints_its_result_as_json(stackd: CliRunner, shop: str) -> None:
    ended = stackd("apply", "-f", shop, "-o", "json")
    assert json.loads(ended.out) == {
        "apiVersion": "stackd/v1",
        "kind": "ApplyResult",
        "revision": "r2",
        "changed": True,
        "converged": True,
        "services": ["shop_web"],
        "urls": [],
    }


def test_json_result_has_each_warning_that_was_printed(stackd: CliRunner, shop: str) -> None:
    planned, both, late = (WarningView(message=f"{name} warning", hint="act") for name in ("planned", "repeated", "late"))
    Path(shop).write_text(SHOP + "    build: .\n")
    stackd.control.planned = structs.replace(stackd.control.planned, warnings=(planned, both))
    stackd.control.apply_response = structs.replace(stackd.control.apply_response, warnings=(both, late))
    closed = ProblemView(level="know", kind="port", subject="shop_web", stack="shop", what="port 80 is closed")
    stackd.control.state = a_status(problems=(closed,), held_back=("blog",), sources=(a_source(held_prune=("blog",)),))
    ended = stackd("apply", "-f", shop, "-o", "json")
    of_file, *others = (one["message"] for one in json.loads(ended.out)["warnings"])
    assert of_file.startswith(f"{shop}:5:5: ")
    assert others == [planned.message, both.message, late.message, closed.what, "the removal of blog is waiting for approval"]
    assert all(ended.err.count(message) == 1 for message in others)


def test_json_result_has_the_warning_of_a_token_that_expires_soon(stackd: CliRunner, shop: str) -> None:
    issued = NOW - 80 * DAY
    authority, key = CertificateAuthority.create(issued), NodeKey.create()
    pem = authority.issue(key.request(), UserIdentity("ci", UserRole.DEPLOYER, "c"), issued, 90 * DAY)
    material = {"certificate": pem.decode(), "key": key.pem().decode(), "roots": authority.root.pem.decode()}
    stackd.environment = {"STACKD_CONTEXT": encode_token(Context(name="ci", role="deployer", managers=("a:2377",), **material))}
    ended = stackd("apply", "-f", shop, "-o", "json")
    (warning,) = json.loads(ended.out)["warnings"]
    assert warning["message"].startswith("the token of user ci ")
    assert f"warning: {warning['message']}\n  hint: {warning['hint']}" in ended.err


def test_non_interactive_apply_refuses_removals_without_yes(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_plan(a_service_plan("shop_cron", "remove"))
    ended = stackd("apply", "-f", shop)
    assert ended.code == 3
    assert "This removes 1 service (shop_cron)." in ended.err
    assert "--yes" in ended.err
    assert not applied(stackd)


def test_apply_yes_removes_services_and_waits_until_they_are_gone(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_plan(a_service_plan("shop_cron", "remove"))
    stackd.control.pushed = ([a_service(), a_service("shop_cron")], [a_service()])
    ended = stackd("apply", "-f", shop, "--yes")
    assert ended.code == 0
    assert "shop_cron  removed" in ended.err


def test_interactive_apply_changes_nothing_if_the_user_declines(
    stackd: CliRunner, shop: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    stackd.control.planned = a_plan(a_service_plan("shop_cron", "remove"))
    stackd.interactive = True
    monkeypatch.setattr("sys.stdin", io.StringIO("n\n"))
    ended = stackd("apply", "-f", shop)
    assert ended.code == 3
    assert "Continue? [y/N]" in ended.err
    assert not applied(stackd)


def test_confirmed_apply_sends_the_state_version_that_the_confirmed_plan_was_based_on(
    stackd: CliRunner, shop: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    stackd.control.planned = a_plan(a_service_plan("shop_cron", "remove"))
    stackd.control.pushed = ([a_service()],)
    stackd.interactive = True
    monkeypatch.setattr("sys.stdin", io.StringIO("y\n"))
    assert stackd("apply", "-f", shop).code == 0
    assert applied(stackd)[0].base_version == 42


def test_apply_asks_for_confirmation_before_taking_over_a_gitops_managed_stack(stackd: CliRunner, shop: str) -> None:
    stackd.control.stack_list = (a_stack(),)
    ended = stackd("apply", "-f", shop, "--adopt")
    assert ended.code == 3
    assert "takes over stack shop from source main" in ended.err
    assert stackd("apply", "-f", shop, "--adopt", "--yes").code == 0
    assert applied(stackd)[0].adopt


def test_apply_deploys_nothing_if_the_cluster_rejects_its_dry_run(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_plan(refused="stack shop belongs to source main", refused_hint="edit shop/stack.yaml")
    ended = stackd("apply", "-f", shop)
    assert ended.code == 3
    assert ended.err == ("error[apply.refused]: stack shop belongs to source main\n  hint: edit shop/stack.yaml\n")
    assert not applied(stackd)


FORBIDDEN = """\
shop.yaml:4:12: error[policy.path]: shop_web has an image
   4 |     image: nginx:1.25
     |            ^^^^^^^^^^  ask ann
"""


@pytest.mark.parametrize("command", ["apply", "plan"])
def test_policy_violation_is_shown_at_its_position_in_the_stack_file(stackd: CliRunner, shop: str, command: str) -> None:
    found = ViolationView(
        code="policy.path", message="shop_web has an image", hint="ask ann", stack="shop", key="services.web.image"
    )
    stackd.control.planned = a_plan(refused=found.message, refused_hint=found.hint, violations=(found,))
    ended = stackd(command, "-f", shop)
    assert ended.code == 3
    assert ended.err.endswith(FORBIDDEN)
    assert not applied(stackd)


def test_apply_exits_with_3_if_the_daemon_refuses(stackd: CliRunner, shop: str) -> None:
    stackd.control.failure = Refused("plan.stale", "the cluster has changed since the plan was made")
    assert stackd("apply", "-f", shop).code == 3


def test_apply_without_files_is_a_usage_error(stackd: CliRunner) -> None:
    ended = stackd("apply")
    assert ended.code == 64
    assert "stackd apply -f ." in ended.err


def test_apply_sends_nothing_for_an_invalid_stack_file(stackd: CliRunner, tmp_path: Path) -> None:
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP + "    replcas: 2\n")
    ended = stackd("apply", "-f", str(path))
    assert ended.code == 1
    assert "spec.key.unknown" in ended.err
    assert stackd.control.requests == []


def watch_a_revert(stackd: CliRunner, results: Iterator[str]) -> None:
    """Let the deployment r2 fail, and its revert r3 have each of the `results` in turn."""
    result = next(results)

    def snapshot() -> Services:
        remaining = Remaining.REVERT if result == "rolling" else Remaining.NOTHING
        ending = EndingView(state="rolled_back", remaining=remaining, decision="done", failed="r2", revert="r3")
        returning = a_service(spec_version=6, revision="r3", outcome=OutcomeView(state=result))
        return Services(items=(returning,), ending=ending)

    def services(request: ListRequest) -> Services:
        nonlocal result
        if request.revisions:
            result = next(results)
        return snapshot()

    def history(_request: object) -> Revisions:
        change = RevisionChangeView(service="shop_web", action="update")
        revert = a_revision(id="r3", back_from="bad", result=result, message="crash", changes=(change,), source="")
        failed = a_revision(id="r2", commit="bad", result="failed", message="shop_web: no such image", source="")
        return Revisions(items=(revert, failed))

    stackd.control.handlers |= {WATCH: lambda _: [snapshot()], SERVICES: services, HISTORY: history}


@pytest.mark.parametrize(
    ("ending", "said"),
    [("converged", "no such image\n"), ("failed", "the revert failed too: crash"), ("rolling", "is not complete yet")],
)
def test_apply_waits_until_the_revert_has_ended_and_says_if_it_has_not_worked(stackd, shop, ending, said):
    watch_a_revert(stackd, itertools.chain(["rolling"] * 3, itertools.repeat(ending)))
    ended = stackd("apply", "-f", shop, "--on-failure", "revert", "--timeout", "1s" if ending == "rolling" else "1m")
    assert ended.code == 6
    assert said in ended.err
    assert "superseded" not in ended.err


def test_apply_ends_its_progress_with_a_revert_that_has_already_ended(stackd, shop):
    watch_a_revert(stackd, itertools.repeat("converged"))
    ended = stackd("apply", "-f", shop, "--on-failure", "revert")
    assert ended.code == 6
    assert "running  rolled back\n" in ended.err


def test_apply_on_failure_revert_exits_with_6_after_a_revert(stackd: CliRunner, shop: str) -> None:
    watch_a_revert(stackd, itertools.repeat("converged"))
    ended = stackd("apply", "-f", shop, "--on-failure", "revert")
    assert ended.code == 6
    assert "reverted to the previous version: shop_web: no such image" in ended.err


@pytest.mark.parametrize(
    ("options", "follows"), [((), True), (("--resolve-image", "changed"), False), (("--resolve-image", "never"), False)]
)
def test_only_an_omitted_resolve_image_follows_moved_tags(stackd: CliRunner, shop: str, options, follows: bool) -> None:
    assert stackd("apply", "-f", shop, "--detach", *options).code == 0
    requests = [request for request in stackd.control.requests if isinstance(request, ApplyRequest | PlanRequest)]
    assert [request.follows_tags for request in requests] == [follows, follows]


@pytest.mark.parametrize(
    ("command", "follows"), [("plan", True), ("apply --dry-run", True), ("apply --dry-run --resolve-image changed", False)]
)
def test_a_plan_foresees_the_tags_that_apply_would_follow(stackd: CliRunner, shop: str, command: str, follows: bool) -> None:
    assert stackd(*command.split(), "-f", shop).code == 0
    assert [request.follows_tags for request in stackd.control.requests if isinstance(request, PlanRequest)] == [follows]
