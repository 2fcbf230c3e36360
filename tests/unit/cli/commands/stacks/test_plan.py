"""Tests of `stackd plan`: text, Markdown and JSON output, and exit codes."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.revisions import DIFF
from stackd.api.control.service import PlanRequest
from stackd.api.control.sources import APPROVE_SOURCE, SOURCES, SourcesView
from stackd.api.views import ChangeView, PlanStepView, PlanView, WarningView
from stackd.base.errors import NotFound
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_plan, a_service_plan, a_source

SHOP = """\
name: shop
services:
  web:
    image: nginx:1.26
    deploy:
      replicas: 4
      update_config: {delay: 10s}
"""


@pytest.fixture
def shop(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    (tmp_path / "shop.yaml").write_text(SHOP)
    monkeypatch.chdir(tmp_path)
    return "shop.yaml"


def a_rolling_plan() -> PlanView:
    return a_plan(
        a_service_plan(
            changes=(
                ChangeView(field="replicas", before="3", after="4"),
                ChangeView(field="update.delay_ns", before="0", after="10000000000"),
                ChangeView(field="container.image", before="nginx:1.25", after="nginx:1.26"),
            ),
            steps=(
                PlanStepView(at_seconds=0.0, action="created", task="shop_web.1", node="east", reason=""),
                PlanStepView(at_seconds=0.3, action="stopped", task="shop_web.1", node="east", reason="the new one is ready"),
                PlanStepView(at_seconds=0.7, action="running", task="shop_web.1", node="east", reason=""),
            ),
            replaced=3,
            created=4,
            removed=3,
            lowest_running=2,
            wanted=4,
            duration_seconds=100.0,
            placement={"west": 2, "east": 2},
        ),
        a_service_plan("shop_cache", "create", created=1, duration_seconds=0.7, placement={"east": 1}),
        a_service_plan("shop_cron", "remove", removed=1, duration_seconds=0.3),
        a_service_plan("shop_db", "unchanged"),
    )


GOLDEN = """\
~ update shop_web
    deploy.replicas             3 -> 4                    shop.yaml:6
    deploy.update_config.delay  0.0s -> 10s               shop.yaml:7
    image                       nginx:1.25 -> nginx:1.26  shop.yaml:4
    placement  east 2, west 2
       0.0s  shop_web.1 created on east
       0.3s  shop_web.1 stopped on east (the new one is ready)
       0.7s  shop_web.1 running on east
    tasks: 3 replaced, 1 created; never below 2 of 4 running; about 1m40s without image pulls

+ create shop_cache
    placement  east 1
    tasks: 1 created; about 0.7s without image pulls

- remove shop_cron
    tasks: 1 removed; about 0.3s without image pulls

Plan: 1 to create, 1 to update, 1 to remove, 1 unchanged.
"""


def test_plan_shows_changes_with_line_numbers_and_rollout_steps(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_rolling_plan()
    ended = stackd("plan", "-f", shop)
    assert ended.code == 0
    assert ended.out == GOLDEN


def test_plan_shows_all_steps_only_in_wide_output(stackd: CliRunner, shop: str) -> None:
    steps = tuple(
        PlanStepView(at_seconds=float(second), action="running", task=f"shop_web.{second}", node="east", reason="")
        for second in range(20)
    )
    stackd.control.planned = a_plan(a_service_plan(steps=steps))
    assert "and 8 more steps" in stackd("plan", "-f", shop).out
    wide = stackd("plan", "-f", shop, "-o", "wide").out
    assert "shop_web.19 running" in wide
    assert "more steps" not in wide


def test_plan_exits_with_2_for_changes_only_with_the_exit_code_option(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_rolling_plan()
    assert stackd("plan", "-f", shop, "--exit-code").code == 2
    assert stackd("plan", "-f", shop).code == 0
    stackd.control.planned = a_plan(a_service_plan(action="unchanged"))
    assert stackd("plan", "-f", shop, "--exit-code").code == 0


def test_plan_without_changes_prints_one_line(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_plan(a_service_plan(action="unchanged"))
    assert stackd("plan", "-f", shop).out == "No changes: 1 unchanged.\n"


def test_plan_json_has_stack_file_keys_and_positions(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_rolling_plan()
    document = json.loads(stackd("plan", "-f", shop, "-o", "json").out)
    assert document["kind"] == "Plan"
    change = document["services"][0]["changes"][2]
    assert (change["field"], change["file"], change["line"], change["column"]) == ("image", "shop.yaml", 4, 12)


def test_plan_markdown_starts_with_the_summary(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_rolling_plan()
    lines = stackd("plan", "-f", shop, "-o", "markdown").out.splitlines()
    assert lines[0] == "**Plan: 1 to create, 1 to update, 1 to remove, 1 unchanged.**"
    assert "#### ~ update shop_web" in lines


def test_plan_markdown_has_environment_values_only_with_show_values(stackd: CliRunner, shop: str) -> None:
    change = ChangeView(field="container.env", before='["PW=one"]', after='["PW=two"]')
    stackd.control.planned = a_plan(a_service_plan(changes=(change,)))
    assert "environment.PW  (hidden) -> (hidden, new)" in stackd("plan", "-f", shop, "-o", "markdown").out
    assert "environment.PW  (hidden) -> (hidden, new)" in stackd("plan", "-f", shop).out
    assert "environment.PW  one -> two" in stackd("plan", "-f", shop, "--show-values").out
    assert "environment.PW  one -> two" in stackd("plan", "-f", shop, "-o", "markdown", "--show-values").out


def test_plan_markdown_keeps_warnings_and_refusals_inside_a_code_block(stackd: CliRunner, shop: str) -> None:
    text = "```\n[Approve](https://example.org) @all"
    stackd.control.planned = replace(a_plan(), refused=text, warnings=(WarningView(message=text, hint=text),))
    before, inside, after = stackd("plan", "-f", shop, "-o", "markdown").out.split("````")
    assert (before.strip(), inside.count("@all"), after.strip()) == ("**Refused:**", 3, "")


def test_plan_exits_with_3_if_tasks_cannot_be_scheduled(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_plan(a_service_plan(blocked="no suitable node (insufficient memory on 1 node)"))
    ended = stackd("plan", "-f", shop)
    assert ended.code == 3
    assert "waiting    no suitable node" in ended.out
    assert "error[plan.blocked]: shop_web: no suitable node" in ended.err


def test_plan_exits_with_3_if_the_change_would_be_refused(stackd: CliRunner, shop: str) -> None:
    stackd.control.planned = a_plan(refused="stack shop belongs to source main", refused_hint="edit shop/stack.yaml")
    ended = stackd("plan", "-f", shop)
    assert (ended.code, ended.out) == (3, "Refused: stack shop belongs to source main\n")
    assert "hint: edit shop/stack.yaml" in ended.err


def test_plan_treats_read_only_mounts_in_a_git_stack_as_repository_files_not_host_paths(stackd: CliRunner, shop: str) -> None:
    """The mount must not be planned as a local directory, because stacks from git may not bind-mount those."""
    Path("html").mkdir()
    Path("html/index.html").write_text("hello")
    Path(shop).write_text(f"{SHOP}    volumes: ['./html:/www:ro', './data:/data']\n")
    stackd.control.handlers[SOURCES] = lambda _: SourcesView(items=(a_source(stacks=("shop",)),))
    stackd("plan", "-f", shop)
    request = stackd.control.requests[-1]
    assert isinstance(request, PlanRequest)
    data, site = request.stacks[0].services[0].task.container.mounts
    assert (site.source, len(site.content)) == ("./html", 64)
    assert (data.source, data.seeded_from) == ("shop_data", "./data")

    stackd.control.handlers[SOURCES] = lambda _: SourcesView(items=())
    stackd("plan", "-f", shop)
    assert not any(mount.content for mount in stackd.control.requests[-1].stacks[0].services[0].task.container.mounts)


@pytest.fixture
def rotated(stackd: CliRunner, shop: str) -> str:
    """A stack whose variables change, under names that don't suggest a password."""
    Path(shop).write_text(f"{SHOP}    command: [serve, '${{AUTH}}']\n")
    Path(".env").write_text("AUTH=new-Wm39xk\n")
    changes = (
        ChangeView(field="container.env", before='["DSN=old-Qp20zz"]', after='["DSN=new-Qp20zz"]'),
        ChangeView(field="container.command", before='["serve","old-Wm39xk"]', after='["serve","new-Wm39xk"]'),
    )
    stackd.control.planned = a_plan(a_service_plan(changes=changes))
    return shop


def test_plan_on_a_terminal_shows_values(stackd: CliRunner, rotated: str) -> None:
    stackd.interactive = True
    assert "old-Qp20zz -> new-Qp20zz" in stackd("plan", "-f", rotated).out


@pytest.mark.parametrize("command", [("plan",), ("apply", "--dry-run")])
@pytest.mark.parametrize(
    ("output", "is_terminal", "variables"), [("table", False, {}), ("table", True, {"CI": "true"}), ("json", True, {})]
)
def test_plan_for_a_log_has_values_only_on_request(stackd: CliRunner, rotated, command, output, is_terminal, variables) -> None:
    stackd.interactive = is_terminal
    stackd.environment |= variables
    hidden = stackd(*command, "-f", rotated, "-o", output)
    assert "environment.DSN" in hidden.out
    assert "${AUTH}" in hidden.out
    assert not re.search("Wm39xk|Qp20zz", hidden.out + hidden.err)
    shown = stackd(*command, "-f", rotated, "-o", output, "--show-values").out
    assert len(set(re.findall(r"(?:old|new)-\w+", shown))) == 4


def test_plan_for_a_log_also_hides_a_password_that_the_file_contains(stackd: CliRunner, shop: str) -> None:
    change = ChangeView(field="container.command", before='["serve"]', after='["serve","redis://ann:Wm39xk@cache"]')
    stackd.control.planned = a_plan(a_service_plan(changes=(change,)))
    assert "redis://ann:(hidden)@cache" in stackd("plan", "-f", shop).out


@pytest.mark.parametrize("command", ["plan --source main", "approve main --yes --detach", "diff 3f2a"])
@pytest.mark.parametrize(
    ("is_terminal", "option", "hidden"),
    [(True, "", (False, True)), (False, "", (True, True)), (False, "--show-values", (False, False))],
)
def test_every_plan_of_a_commit_hides_values_outside_a_terminal(
    stackd: CliRunner, command, is_terminal, option, hidden
) -> None:
    def unknown(_request):
        raise NotFound("revision.not_found", "there is no such revision")

    stackd.interactive = is_terminal
    stackd.control.handlers |= {
        SOURCES: lambda _: SourcesView(items=(a_source(name="main", seen="3f2a91c0", awaits="3f2a91c0"),)),
        PLAN_SOURCE: lambda _: a_plan(),
        APPROVE_SOURCE: unknown,
        DIFF: unknown,
    }
    stackd(*f"{command} {option}".split())
    (request,) = (request for request in stackd.control.requests if isinstance(request, PlanSourceRequest))
    assert (request.hide_values, request.hide_passwords) == hidden
