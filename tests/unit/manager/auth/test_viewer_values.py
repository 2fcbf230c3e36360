"""A viewer gets no variable's value from a command, or from the error of a stack file."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from stackd.api.control.plans import PLAN_SOURCE, PlanSourceRequest
from stackd.api.control.service import EVENTS, HISTORY, INSPECT, PLAN, EventsRequest, HistoryRequest, NameRequest, PlanRequest
from stackd.api.rpc.method import Caller
from stackd.base.errors import Refused, SpecErrors
from stackd.engine.state.values import UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.sources.handlers.plans import PlanHandlers
from stackd.spec.stack import ContainerSpec, TaskSpec
from stackd.spec.stack.redact import redact_values
from tests.support.builders.live_manager import ANN, at_once, play
from tests.support.builders.planned_source import STOPS, PlannedSource, app

USES = {
    "command": ["redis-server", "--requirepass", "${AUTH}"],
    "entrypoint": ["start", "--auth=${AUTH}", "-p${AUTH}"],
    "healthcheck": {"test": "redis-cli -a ${AUTH} ping"},
    "volumes": ["data:/data"],
    "x-stackd": {"backup": {"schedule": "@daily", "before": "dump ${AUTH}"}},
}
SHOP = json.dumps({"services": {"web": {"image": "app:1", **USES}}, "volumes": {"data": {}}})


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        ("nginx", "nginx"),
        ("/bin/redis-server --requirepass s3cret -v", "/bin/redis-server --requirepass (hidden) -v"),
        ("mysql -psecret --password=secret", "mysql (hidden) --password=(hidden)"),
        ("Wm39xk", "(hidden)"),
        ("letmein", "(hidden)"),
    ],
)
def test_a_redacted_command_keeps_only_its_program_and_options(command: str, shown: str) -> None:
    spec = TaskSpec(container=ContainerSpec(image="app", command=tuple(command.split()), env=("KEY=letmein",)))
    assert redact_values(spec).container.command == tuple(shown.split())
    assert redact_values(spec, known=spec) == spec


def test_a_viewer_sees_no_variable_in_commands() -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        for number in (1, 2):
            await source.push({"shop.yaml": SHOP, ".env": f"AUTH=Wm39xk{number}"})
        source.commit({".env": "AUTH=Wm39xk3"})
        request = PlanSourceRequest(source="main")
        (stack,) = (await source.planner.read(request)).snapshot.stacks

        async def seen_by(caller: Caller) -> list[str]:
            files = await manager.calls.call(PLAN, PlanRequest(stacks=(stack.spec,), files=("shop.yaml",)), caller)
            return [
                repr(await manager.calls.call(INSPECT, NameRequest(name="shop_web"), caller)),
                repr([change.before for change in files.services[0].changes]),
                repr(await source.planner.plan(request, values=caller.sees_values, for_viewer=not caller.sees_values)),
            ]

        viewer = replace(ANN, role=UserRole.VIEWER)
        assert all("Wm39xk" in text for text in await seen_by(ANN))
        shown = await seen_by(viewer)
        assert all("--requirepass" in text for text in shown[:2])
        assert "${AUTH}" in shown[2]
        shown.append(repr([event async for event in manager.calls.stream(EVENTS, EventsRequest(), viewer)]))
        shown.append(repr(await manager.calls.call(HISTORY, HistoryRequest(), viewer)))
        assert [text for text in shown if "Wm39xk" in text] == []

    play(story)


@pytest.mark.parametrize(
    ("keys", "variables", "said"),
    [
        ("user: [ann]", "", "must be a string"),
        ("environment: {KEY: *Wm39xk }", "", "quote a value that starts with *"),
        ("environment: {KEY: !Wm39xk }", "", "quote a value that starts with !"),
        ("environment: {KEY: !Wm39xk!a }", "", "tag handle"),
        ("environment: {KEY: 'a$1Wm39xk'}", "", "not a valid variable reference"),
        ("environment: 'KEY=Wm39xk'", "", "not the string (hidden)"),
        ("environment: KEY:Wm39xk", "", "not the string (hidden)"),
        ("logging: {options: Wm39xk}", "", "not the string (hidden)"),
        ("command: 'serve ${KEY}'", 'KEY="Wm39xk\'"', "unterminated quote"),
        ("healthcheck: {test: ['check ${KEY}']}", "KEY=Wm39xk", "cannot start with"),
        ("env_file: .env", "KEY=a\nWm39xk b=", "name"),
    ],
)
def test_the_error_of_a_source_quotes_no_value(keys: str, variables: str, said: str) -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.commit({**STOPS, "shop/stack.yaml": app(more=keys), "shop/.env": variables})
        with pytest.raises(SpecErrors) as raised:
            await source.plan(values=False)
        text = " ".join(f"{problem.position} {problem.message} {problem.hint}" for problem in raised.value.problems)
        assert said in text
        assert "Wm39xk" not in text

    play(story)


@pytest.mark.parametrize("value", ["*Wm39xk", "!Wm39xk"])
def test_the_error_of_the_settings_quotes_no_value(value: str) -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.commit({".stackd.yaml": f"token: {value}\n", "shop.yaml": app()})
        with pytest.raises(SpecErrors) as raised:
            await source.plan(values=False)
        assert "quote a value that starts with" in raised.value.hint
        assert "Wm39xk" not in raised.value.message

    play(story)


@pytest.mark.parametrize(("value", "is_named"), [("a$Wm39xk", False), ("a${Wm39xk}", True)])
def test_a_warning_names_no_variable_that_may_be_the_end_of_a_password(value: str, is_named: bool) -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        source.commit({"shop/stack.yaml": app(more="environment: {KEY: '${KEY}'}"), "shop/.env": f"KEY={value}"})
        text = repr((await source.plan(values=False)).warnings)
        assert "is not set" in text
        assert ("Wm39xk" in text) == is_named

    play(story)


def test_a_limited_user_sees_what_a_commit_does_to_their_own_stacks() -> None:
    async def story(manager) -> None:
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": SHOP, "blog.yaml": app(), ".env": "AUTH=Wm39xk1"})
        handlers = PlanHandlers(manager.writer, source.planner, at_once, manager.look)
        viewer = replace(ANN, role=UserRole.VIEWER, limit=StackLimit(stacks=("shop",)))

        async def plan(files):
            source.commit(files)
            return await handlers.plan_source(PlanSourceRequest(source="main", commit=(await source.snapshot()).label), viewer)

        shown = await plan({"blog.yaml": app("app:2"), "wiki.yaml": app(more="replcas: 2"), ".env": "AUTH=Wm39xk2"})
        assert "~ update shop_web" in shown.outline[0]
        assert [word for word in ("blog", "wiki", "Wm39xk") if word in repr(shown)] == []
        with pytest.raises(Refused) as raised:
            await plan(STOPS)
        assert "wiki" not in f"{raised.value} {raised.value.hint}"

    play(story)


@pytest.mark.parametrize("fields", [{"commit": ""}, {"ref": "branch"}, {"stacks": ("blog",)}, {"approve_prune": True}])
def test_a_limited_user_may_plan_only_a_commit_as_it_is(fields) -> None:
    request = PlanSourceRequest(source="main", commit="abc", hide_passwords=True)
    assert PLAN_SOURCE.scope.targets(request).shared_sources == ("main",)
    assert PLAN_SOURCE.scope.targets(replace(request, **fields)).refused
