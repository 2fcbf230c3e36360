"""Secrets are planted in the inputs of two releases, and must be in nothing that is posted about them."""

from __future__ import annotations

import asyncio
import json
import random

import pytest
from msgspec.structs import replace

from stackd.api.control.objects import CREATE_SECRET, FileRequest
from stackd.api.control.plans import PlanSourceRequest
from stackd.api.control.service import APPLY, PLAN, ApplyRequest, PlanRequest
from stackd.base.errors import StackdError
from stackd.cli.commands.read_stacks import read_stacks
from stackd.cli.render.plan import annotate_plan, plan_markdown, plan_text, public_plan
from stackd.cli.stack_selection import StackSelection
from stackd.manager.notify.plan_report import comment_text, error_report, plan_report
from stackd.manager.notify.sender import NotificationSender
from stackd.notify.message import document
from tests.property.manager.posted_output_support import MISUSES, PLANTED, USES, a_secret
from tests.support.builders.commits import FaultyNode
from tests.support.builders.live_manager import ANN, at_once, play
from tests.support.builders.planned_source import STOPS, PlannedSource, app
from tests.support.simulator.loop import VirtualClock

pytestmark = pytest.mark.slow


def a_file(rng: random.Random, **keys) -> str:
    service = {"image": "app:1"} | {key: rng.choice(USES[key]) for key in rng.sample(sorted(USES), rng.choice([0, 4, 12]))}
    objects = {"configs": {"settings": {"content": "password=${PW}"}}, "secrets": {"key": {"environment": "PW"}}}
    return json.dumps({"services": {"web": service | keys}} | {key: objects[key] for key in objects if key in service})


@pytest.mark.parametrize("seed", range(12))
def test_the_plan_of_a_commit_has_no_value_of_the_daemons_variables(seed: int) -> None:
    rng = random.Random(seed)

    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.variables = {"PW": a_secret(rng)}
        await source.push({"shop.yaml": a_file(rng)})
        if rng.random() < 0.7:
            source.variables = {"PW": a_secret(rng)}
        source.commit({"shop.yaml": a_file(rng, image="app:2")})
        plan = await source.planner.plan(PlanSourceRequest(source="main", hide_values=True), values=True)
        posted = plan_markdown(plan) + comment_text("", "main", plan_report(await source.plan(values=False)), ())
        source.commit({"shop.yaml": a_file(rng, **rng.choice(MISUSES))})
        skipping = await source.plan(values=False)
        assert skipping.skipped == ("shop",)
        posted += plan_markdown(skipping) + comment_text("", "main", plan_report(skipping), ())
        source.commit(STOPS)
        with pytest.raises(StackdError) as error:
            await source.plan(values=False)
        posted += comment_text("", "main", error_report(error.value), ())
        assert "app:1 -> app:2" in posted
        assert not PLANTED.search(posted), posted

    play(story)


@pytest.mark.parametrize("seed", range(10))
def test_the_markdown_plan_of_local_files_has_no_value_from_the_shell_or_from_env_files(seed: int, tmp_path) -> None:
    rng = random.Random(seed)

    def release():
        (tmp_path / "part").mkdir(exist_ok=True)
        (tmp_path / "shop.yaml").write_text("include: [part/shop.yaml]")
        folder = rng.choice([tmp_path, tmp_path / "part"])
        (folder / "shop.yaml").write_text(a_file(rng, env_file="app.env"))
        (folder / "app.env").write_text(f"KEY={a_secret(rng)}")
        (folder / ".env").write_text(f"PW='{a_secret(rng)}'")
        has_secret = "secrets" in (folder / "shop.yaml").read_text()
        shell = {"PW": a_secret(rng)} if has_secret and folder != tmp_path else rng.choice([{}, {"PW": a_secret(rng)}])
        return read_stacks(StackSelection(paths=(str(tmp_path / "shop.yaml"),)), shell)

    async def story(manager) -> None:
        await PlannedSource(manager).add()
        old, new = release(), release()
        await manager.calls.call(APPLY, ApplyRequest(stacks=(old[0].spec,), files=("shop.yaml",)), ANN)
        await manager.settle()
        plan = await manager.calls.call(PLAN, PlanRequest(stacks=(new[0].spec,), files=("shop.yaml",)), ANN)
        assert PLANTED.search(plan_markdown(annotate_plan(plan, new)))
        assert not PLANTED.search(posted := plan_markdown(public_plan(plan, new))), posted

    play(story)


@pytest.mark.parametrize("seed", range(6))
def test_the_text_of_a_plan_has_neither_value_of_a_changed_password(seed: int) -> None:
    rng = random.Random(seed)

    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        file = a_file(rng, **{key: rng.choice(uses) for key, uses in USES.items() if key not in ("configs", "secrets")})
        await source.push({"shop.yaml": file, ".env": f"PW='{a_secret(rng)}'"})
        source.commit({".env": f"PW='{a_secret(rng)}'"})
        plan = await source.planner.plan(PlanSourceRequest(source="main", hide_passwords=True), values=True)
        text = "\n".join((plan_text(plan, every_step=True), *plan.outline))
        assert not PLANTED.search(text), text
        assert PLANTED.search(plan_text(await source.plan(values=True)))

    play(story)


class TalkativeNode(FaultyNode):
    """A node whose failing tasks quote `secret` in their error and in their log."""

    secret = ""

    async def _report(self, report):
        said = {
            "error": f"login with {self.secret} refused; unhealthy container: zq000",
            "last_lines": (f"logged {self.secret}",),
        }
        await super()._report(
            replace(report, statuses=tuple(replace(s, **said) if s.last_lines else s for s in report.statuses))
        )


@pytest.mark.parametrize("key", ["environment", "command", "entrypoint", "healthcheck", "labels", "logging", "secrets"])
def test_chat_messages_and_commit_statuses_have_no_value_that_a_task_was_given(key: str) -> None:
    rng, posted = random.Random(key), []

    async def story(manager) -> None:
        source = await PlannedSource(manager).add("https://git.test/ops/infra.git")
        source.variables["PW"] = manager.secret = a_secret(rng)
        await manager.calls.call(CREATE_SECRET, FileRequest(name="chat", data=b"x"), ANN)
        service = {"image": "bad", key: USES[key][0], "deploy": {"restart_policy": {"condition": "none"}}}
        source.commit({".stackd.yaml": "{notify: [chat], commit_status: {forge: gitea, token: chat}}"})
        source.commit({"shop.yaml": json.dumps({"services": {"web": service}, "secrets": {"key": {"environment": "PW"}}})})
        await source.sync()
        await asyncio.sleep(60)
        await NotificationSender(
            manager.writer,
            manager.key,
            VirtualClock(),
            deliver=lambda _address, name, news: posted.append(document(name, news)),
            send=lambda post, _authority: posted.append(post.body),
            off_loop=at_once,
        ).reconcile()

    play(story, TalkativeNode())
    _, message = posted
    assert "logged (hidden)" in str(message["news"])
    assert "logged" not in message["text"]
    assert "login with (hidden)" in str(posted)
    assert not PLANTED.search(str(posted)), posted


def test_values_that_are_written_in_the_repository_stay_visible() -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.variables = {"PW": "hunter2"}
        await source.push({".env": "TAG=build-1", "shop.yaml": app("app:${TAG}", "command: [run, --slow, '${PW}']")})
        source.commit({".env": "TAG=build-2", "shop.yaml": app("app:${TAG}", "command: [run, --fast]")})
        (service,) = (await source.plan(values=False)).services
        assert [(one.before, one.after) for one in service.changes] == [
            ("app:build-1", "app:build-2"),
            ("--slow, ${PW}", "--fast"),
        ]

    play(story)


def test_weak_password_is_neither_shown_nor_revealed_by_its_gaps() -> None:
    def release(number: int) -> dict[str, str]:
        environment = {
            "DB_PASSWORD": "${PW}",
            "DB_HOST": f"postgres{number}",
            "URL": f"postgres://postgres:${{PW}}@db{number}/postgres",
            "CACHE": f"redis://${{PW}}@cache{number}",
            "DSN": f"host=postgres{number} password=${{PW}}",
        }
        return {"shop.yaml": json.dumps({"services": {"web": {"image": f"postgres:{number}", "environment": environment}}})}

    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.variables = {"PW": "postgres"}
        await source.push(release(1))
        source.commit(release(2))
        plan = await source.planner.plan(PlanSourceRequest(source="main", hide_passwords=True), values=True)
        assert {entry.field: entry.before for entry in plan.services[0].entries} == {
            "image": "postgres:1",
            "environment.DB_HOST": "postgres1",
            "environment.URL": "postgres://postgres:(hidden)@db1/postgres",
            "environment.CACHE": "(hidden)",
            "environment.DSN": "(hidden)",
        }
        assert "password=" not in plan_text(plan)
        assert "postgres:1 -> postgres:2" in plan_markdown(await source.plan(values=False))

    play(story)
