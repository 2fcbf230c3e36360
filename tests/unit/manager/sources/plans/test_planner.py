"""Tests of the plan of a source's commit."""

from __future__ import annotations

import msgspec
import pytest

from stackd.api.control.plans import PlanSourceRequest
from stackd.base.errors import Refused, SpecErrors
from stackd.cli.render.plan import plan_text
from stackd.engine.admit.inputs import SuspendSource
from stackd.engine.state.values import SYSTEM
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PAUSES, STOPS, PlannedSource, app
from tests.support.simulator.stacks import a_service, a_stack

pytestmark = pytest.mark.slow

THREE = {"blog.yaml": app(), "shop.yaml": app(), "wiki.yaml": app()}


def planned(first, second, *, values=True):
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push(first)
        source.commit(second)
        manager.registry_errors["app:typo"] = "missing"
        index = manager.log.last_index
        plan = await source.plan(values=values)
        assert manager.log.last_index == index
        return plan

    return play(story)


def test_plan_lists_a_removed_stack_and_the_line_of_a_change() -> None:
    plan = planned(THREE, {"wiki.yaml": None, "shop.yaml": app("app:2")})
    assert plan.outline[:4] == (
        "- remove stack wiki",
        "- remove wiki_web",
        "~ update shop_web",
        "    image: app:1 -> app:2  (shop.yaml:2)",
    )
    assert plan_text(plan).endswith(f"Plan {plan.digest}: 1 to update, 1 to remove, 1 unchanged.")


def test_plan_does_not_report_no_changes_when_stack_removals_would_await_approval() -> None:
    plan = planned(THREE, {"wiki.yaml": None, "shop.yaml": None})
    assert (plan.prune, plan.held_prune) == ((), ("shop", "wiki"))
    assert "No changes" not in plan_text(plan)


def test_a_broken_stack_is_skipped_unless_errors_stop_the_source() -> None:
    with pytest.raises(ExceptionGroup) as raised:
        planned(THREE | STOPS, {"shop.yaml": app(more="prots: []")})
    assert raised.group_contains(SpecErrors)
    plan = planned(THREE, {"shop.yaml": app(more="prots: []")})
    assert (plan.skipped, plan.prune) == (("shop",), ())
    assert "No changes" not in plan_text(plan)


def test_plan_shows_changed_lines_of_a_mounted_file_but_not_to_a_viewer() -> None:
    first = {"shop/stack.yaml": app(more="volumes: ['./etc:/etc/app:ro']"), "shop/etc/a.conf": "a\nport 80\n"}
    (service,) = planned(first, {"shop/etc/a.conf": "a\nport 81\n"}).services
    assert (service.action, service.changes) == ("update", ())
    assert [(one.path, one.lines) for one in service.files] == [("/etc/app/a.conf", ("@@ -2 +2 @@", "-port 80", "+port 81"))]
    (hidden,) = planned(first, {"shop/etc/a.conf": "a\nport 81\n"}, values=False).services
    assert [(one.path, one.lines) for one in hidden.files] == [("/etc/app/a.conf", ())]


def test_plan_for_the_viewer_role_has_the_same_digest_but_hides_field_values() -> None:
    first, second = ({"shop.yaml": app(more=f"environment: {{A: kept-secret, B: {b}}}")} for b in ("old-secret", "new-secret"))
    full, hidden = planned(first, second), planned(first, second, values=False)
    assert "environment.B  old-secret -> new-secret" in plan_text(full)
    assert "environment.B  (hidden) -> (hidden, new)" in plan_text(hidden)
    assert b"-secret" not in msgspec.json.encode(hidden)
    assert hidden.digest == full.digest


def test_plan_warns_about_a_tag_that_does_not_exist() -> None:
    (warning,) = planned(THREE, {"shop.yaml": app("app:typo")}).warnings
    assert warning.message.startswith("the image app:typo of shop_web does not exist in its registry")


def test_plan_names_the_update_setting_that_would_roll_back_a_crashing_version() -> None:
    (service,) = planned({"shop.yaml": app(more=PAUSES)}, {"shop.yaml": app("app:2", PAUSES)}).services
    assert service.if_crashes.startswith("0 of 1 tasks run until an operator intervenes; `failure_action: rollback`")
    for safe in ("}", "failure_action: rollback}", "failure_action: pause, order: start-first}"):
        more = f"healthcheck: {{test: 'true'}}, deploy: {{update_config: {{{safe}}}"
        (service,) = planned({"shop.yaml": app(more=more)}, {"shop.yaml": app("app:2", more)}).services
        assert service.if_crashes == ""


def test_plan_digest_ignores_unrelated_deployments_but_changes_with_the_planned_changes() -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        await source.push(THREE)
        await source.add(needs_approval=True)
        manager.registry["app:2"] = "sha256:" + "a" * 64
        source.commit({"shop.yaml": app("app:2")})
        plan = await source.plan()
        assert (plan.changes, plan.deferred) == (
            True,
            ("the commit is waiting for approval; run `stackd approve main` to deploy it",),
        )
        await manager.apply(a_stack("other", a_service(replicas=2)))
        await source.planner.check_digest(PlanSourceRequest(source="main", commit=plan.commit.id), plan.digest)
        manager.registry["app:2"] = "sha256:" + "b" * 64
        with pytest.raises(Refused) as refused:
            await source.planner.check_digest(PlanSourceRequest(source="main", commit=plan.commit.id), plan.digest)
        assert refused.value.code == "plan.stale"

    play(story)


def test_plan_of_a_suspended_source_shows_the_changed_config_and_all_that_it_waits_for() -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app(more="configs: [conf]") + "configs: {conf: {file: ./conf}}", "conf": "old"})
        await manager.submit(SuspendSource(name="main", principal=SYSTEM))
        source.commit({"conf": "new", ".stackd.yaml": "approval: manual"})
        plan = await source.plan()
        assert plan.services[0].files[0].lines[1:] == ("-old", "+new")
        assert plan.deferred == (
            "the commit is waiting for its suspended source; run `stackd source resume main` to resume it",
            "shop is waiting for approval; run `stackd approve main` to deploy it",
        )

    play(story)


def test_comment_has_the_order_the_canary_and_only_real_downtime() -> None:
    def release(image):
        more = "depends_on: {migrate: {condition: service_completed_successfully}}, x-stackd: {update: {canary: {time: 5s}}}"
        return app(image, more) + f"  migrate: {{image: '{image}', deploy: {{mode: replicated-job}}}}\n"

    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": app(), "a.yaml": app(), "b.yaml": app()})
        source.commit({"shop.yaml": release("app:2")})
        migration, _, web = "\n".join((await source.plan(values=False)).outline).partition("~ update shop_web")
        assert ("run to completion" in migration, "downtime" in migration) == (True, False)
        assert ("    order " in web, "    canary " in web) == (True, True)
        source.commit({"shop.yaml": None, "store.yaml": app()})
        assert any("downtime: shop_web stops" in line for line in (await source.plan(values=False)).outline)

    play(story)
