"""Tests that a plan shows the differences that a revert, a hold or an unfinished update would hide."""

from __future__ import annotations

import asyncio

import pytest

from stackd.base.errors import Refused
from stackd.cli.commands.stacks.plan import _raise_if_blocked
from stackd.cli.render.plan import plan_markdown, plan_text, summary
from stackd.engine.admit.inputs import ForceUpdate, ScaleService, SetSpec
from stackd.engine.state.values import SYSTEM
from stackd.manager.deploy.command_plans import plan_commands
from stackd.manager.notify.plan_report import plan_report
from stackd.notify.commit_status import Outcome
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app

NOWHERE = "deploy: {placement: {constraints: [node.labels.disk == ssd]}}"


async def deployed(manager, files):
    source = await PlannedSource(manager).add()
    await source.push(files)
    await asyncio.sleep(60)
    return source


def service_of(plan, name="shop_web"):
    return next(service for service in plan.services if service.name == name)


def entries_of(plan, name="shop_web"):
    return [(one.field, one.before, one.after) for one in service_of(plan, name).entries]


def test_a_change_that_would_be_reverted_is_shown_with_its_cause() -> None:
    async def story(manager) -> None:
        source = await deployed(manager, {"shop.yaml": app()})
        source.commit({"shop.yaml": app("app:2", NOWHERE)})
        for plan in (await source.plan(), await source.plan(values=False)):
            web = service_of(plan)
            assert (web.action, web.is_reverted, web.lowest_running) == ("update", True, 1)
            assert ("image", "app:1", "app:2") in entries_of(plan)
            assert web.blocked.startswith("the change would be reverted: ")
            assert "constraints" in web.blocked
            assert summary(plan) == f"Plan {plan.digest}: 1 to update. 1 service would be reverted."
            for text in (" ".join(plan_text(plan).split()), plan_markdown(plan), "\n".join(plan.outline)):
                assert web.blocked in text
            assert plan_report(plan)[:2] == (Outcome.FAILED, f"Plan {plan.digest}: 1 to update, 1 would be reverted")
            with pytest.raises(Refused, match="would be reverted"):
                _raise_if_blocked(plan)

    play(story)


def test_services_and_stacks_that_return_with_a_failed_one_name_its_failure() -> None:
    async def story(manager) -> None:
        rules = {".stackd.yaml": "{on_failure: revert, revert_group: all}"}
        source = await deployed(manager, rules | {"shop.yaml": app() + "  old: {image: 'app:1'}\n"})
        source.commit({"shop.yaml": app("app:2", NOWHERE) + "  new: {image: 'app:1'}\n", "blog.yaml": app()})
        plan = await source.plan()
        actions = {one.name: one.action for one in plan.services if one.is_reverted and "shop_web" in one.blocked}
        assert actions == {"blog_web": "create", "shop_new": "create", "shop_old": "remove", "shop_web": "update"}

    play(story)


def test_the_digest_for_an_approval_changes_once_the_same_commit_would_be_reverted() -> None:
    async def story(manager) -> None:
        source = await deployed(manager, {"shop.yaml": app()})
        source.commit({"shop.yaml": app("app:2", "deploy: {resources: {reservations: {cpus: '7'}}}")})
        fitting = await source.plan()
        other = await PlannedSource(manager, "other").add("y")
        await other.push({"big.yaml": app("app:1", "deploy: {resources: {reservations: {cpus: '7'}}}")})
        crowded = await source.plan()
        assert (service_of(fitting).is_reverted, service_of(crowded).is_reverted) == (False, True)
        assert entries_of(fitting) == entries_of(crowded)
        assert fitting.digest != crowded.digest

    play(story)


@pytest.mark.parametrize(
    ("action", "cause"), [("failure_action: pause", "has not reached all its tasks"), ("", "was rolled back")]
)
def test_a_failed_change_stays_in_later_plans_without_failing_other_pull_requests(action, cause) -> None:
    async def story(manager) -> None:
        source = await deployed(manager, {"shop.yaml": app(), "blog.yaml": app()})
        source.commit({"shop.yaml": app("app:2", NOWHERE.replace("deploy: {", f"deploy: {{update_config: {{{action}}}, "))})
        await source.sync()
        await asyncio.sleep(900)
        source.commit({"README.md": "hello"})
        plan = await source.plan()
        assert plan.changes
        assert service_of(plan).action == "unchanged"
        assert cause in service_of(plan).differs
        assert ("image", "app:1", "app:2") in entries_of(plan)
        assert "! differs shop_web" in plan_text(plan)
        assert "1 not as defined, 1 unchanged" in summary(plan)
        assert plan_report(plan)[:2] == (Outcome.DONE, "No changes")
        source.commit({"blog.yaml": app("app:2")})
        assert plan_report(await source.plan()).outcome is Outcome.DONE

    play(story)


def test_a_manual_change_that_a_commit_keeps_is_shown() -> None:
    async def story(manager) -> None:
        source = await deployed(manager, {"shop.yaml": app()})
        await manager.submit(ScaleService(name="shop_web", replicas=3, override=True, principal=SYSTEM))
        await manager.settle()
        source.commit({"README.md": "hello"})
        plan = await source.plan()
        assert (plan.changes, service_of(plan).action) == (True, "unchanged")
        assert entries_of(plan) == [("deploy.replicas", "3", "1")]

    play(story)


def test_a_restart_in_progress_and_new_constraints_that_tasks_meet_are_no_difference() -> None:
    async def story(manager) -> None:
        source = await deployed(manager, {"shop.yaml": app()})
        await source.push({"shop.yaml": app("app:1", "deploy: {placement: {constraints: [node.labels.disk != ssd]}}")})
        assert not (await source.plan()).changes
        manager.node_works = False
        await manager.submit(ForceUpdate(name="shop_web", principal=SYSTEM))
        assert not (await source.plan()).changes

    play(story)


def test_changes_of_networks_configs_and_secrets_are_shown_unless_a_service_shows_them() -> None:
    def stack(label):
        network = f"networks: {{back: {{labels: {{tier: {label}}}}}}}\n"
        return app("app:1", "networks: [back], configs: [used]") + network + "configs: {used: {file: used}}\n"

    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.commit({"shop.yaml": stack("one"), "used": "a"})
        assert (await source.plan()).objects == ()
        await source.push({})
        source.commit({"used": "b"})
        assert (await source.plan()).objects == ()
        source.commit({"shop.yaml": stack("two") + "secrets: {shared: {file: used}}\n", "used": "a"})
        plan = await source.plan()
        lines = ["~ update network shop_back: labels", "+ create secret shop_shared"]
        assert (plan.changes, list(plan.outline)) == (True, lines)
        assert all(line in text for line in lines for text in (plan_text(plan), plan_markdown(plan)))
        assert plan_report(plan).summary == f"Plan {plan.digest}: 1 to update, 1 to create"

    play(story)


def test_the_plan_of_a_command_shows_a_change_that_would_be_rolled_back() -> None:
    async def story(manager) -> None:
        await deployed(
            manager,
            {
                "shop.yaml": app(),
                "blog.yaml": app("app:2", "deploy: {replicas: 0, placement: {constraints: [node.labels.disk == ssd]}}"),
            },
        )
        spec = manager.service("blog_web").spec
        command = SetSpec(name="shop_web", spec=spec, settings=manager.service().settings, override=True, principal=SYSTEM)
        text = "\n".join(plan_commands(manager.writer.store.fork(), [command], lambda: False).lines)
        assert "image: app:1 -> app:2" in text
        assert "the change would be reverted: shop_web" in text

    play(story)
