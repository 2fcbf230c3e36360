"""A change that introduces a hazard is stopped, in the same way from every origin. One that runs blocks nothing."""

from __future__ import annotations

import subprocess
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.sources.reasons import sync_error
from stackd.manager.views.hazards import finders
from stackd.spec.hazards import Hazard
from tests.explore import virtual_cli
from tests.explore.world import Command
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.spec import load

NOT_SET = 'the variable "PASSWORD" is not set'


def shop(image: str = "web:1", keys: str = "command: [run, '${PASSWORD}']", rest: str = "") -> str:
    return f"name: shop\nservices:\n  web: {{image: '{image}', {keys}}}\n{rest}"


def running(manager):
    return manager.view.specs[manager.view.service_named("shop_web").submitted.spec].spec.container


def status(source):
    (row,) = source.manager.view.source_statuses.values()
    return row


@pytest.fixture
def run(tmp_path):
    async def run(manager, *words, text=None, dotenv=None):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        if text is not None:
            (tmp_path / "stack.yaml").write_text(text)
            (tmp_path / ".env").write_text(dotenv or "")
            words += ("-f", str(tmp_path / "stack.yaml"))
        command = Command(list(words))
        await virtual_cli.run_command(command, SimpleNamespace(call=lambda *given: manager.calls.call(*given, ANN)))
        await manager.settle()
        return command

    return run


@pytest.mark.parametrize("words", [("apply", "--detach", "--yes"), ("plan",), ("validate",)])
def test_every_command_reports_all_hazards_of_a_new_stack_once(run, words):
    async def story(manager):
        command = await run(manager, *words, text=shop(keys="command: [run, '${PASSWORD}'], user: '${OWNER}'"))
        assert command.exit_code in (1, 3), command.output
        assert command.output.count("[spec.variable.unset]") == 2, command.output
        assert f"error[spec.variable.unset]: {NOT_SET}" in command.output
        assert command.output.count('"OWNER" is not set') == 1
        assert "write ${PASSWORD:-} if empty is meant" in command.output
        assert not manager.view.stacks

    play(story)


@pytest.mark.parametrize("name", ["STACKD_COMMIT", "STACKD_PREVIEW_HOST", "STACKD_PREVIEW_NUMBER"])
def test_validate_only_warns_of_a_variable_that_a_source_sets_but_apply_stops(run, name):
    async def story(manager):
        text = shop(keys=f"environment: {{A: '${{{name}}}'}}")
        checked = await run(manager, "validate", text=text)
        assert (checked.exit_code, checked.output.count("warning[spec.variable.unset]")) == (0, 1), checked.output
        assert "error[spec.variable.unset]" in (await run(manager, "apply", "--detach", text=text)).output

    play(story)


def test_apply_stops_when_a_variable_is_lost_and_keeps_the_tasks(run):
    async def story(manager):
        await run(manager, "apply", "--detach", text=shop(), dotenv="PASSWORD=one")
        tasks = set(manager.view.tasks.keys())
        assert NOT_SET in (await run(manager, "apply", "--detach", text=shop("web:2"))).output
        assert set(manager.view.tasks.keys()) == tasks
        assert running(manager).command == ("run", "one")

    play(story)


def test_value_that_equals_the_deployed_one_passes_and_is_then_a_problem(run):
    async def story(manager):
        await run(manager, "apply", "--detach", text=shop(), dotenv="PASSWORD=")
        command = await run(manager, "apply", "--detach", text=shop("web:2"))
        assert (command.exit_code, running(manager).image) == (0, "web:2"), command.output
        assert NOT_SET in (await run(manager, "status")).output
        longer = shop("web:2", "command: [run, '${PASSWORD}', -v]")
        assert (await run(manager, "apply", "--detach", text=longer)).exit_code == 0
        await run(manager, "apply", "--detach", text=longer, dotenv="PASSWORD=one")
        assert "PASSWORD" not in (await run(manager, "status")).output

    play(story)


@pytest.mark.parametrize(
    ("keys", "changed", "stops"),
    [
        ("environment: {A: '${PASSWORD}'}", "environment: {A: '${PASSWORD}', B: two}", False),
        ("environment: {A: '${PASSWORD}'}", "environment: {A: '${PASSWORD}', B: '${PASSWORD}'}", True),
        ("command: [run, '${PASSWORD}']", "command: [run, '${PASSWORD}'], user: app", False),
        ("labels: {a: 'x${PASSWORD}'}", "labels: {a: 'x${PASSWORD}', b: two}", False),
        ("labels: {a: one}", "labels: {a: 'x${PASSWORD}'}", True),
        ("deploy: {labels: ['a.b=one']}", "deploy: {labels: ['a.b=x${PASSWORD}']}", True),
        ("healthcheck: {test: 'ping one'}", "healthcheck: {test: 'ping ${PASSWORD}'}", True),
        ("x-stackd: {route: 'a.example.com:80'}", "x-stackd: {route: 'a${PASSWORD}.example.org:80'}", True),
        ("ports: ['8080:80']", "ports: ['80${PASSWORD}:80']", True),
        ("ports: ['80${PASSWORD}:80']", "ports: ['80${PASSWORD}:80', '443:443']", False),
        ("command: [run, '${PASSWORD}', -w2]", "command: [run, -v, '${PASSWORD}', -w4]", False),
        ("command: [run, one]", "command: [run, '${PASSWORD}', -v]", True),
        ("command: [run, '${PASSWORD}']", "command: [run, '${PASSWORD}', '-p${PASSWORD}']", True),
        ("command: 'run -p${PASSWORD} -w2'", "command: 'run -p${PASSWORD} -w4'", False),
        ("command: 'run -w2'", "command: 'run -w2 -p${PASSWORD}'", True),
        ("command: 'run ${PASSWORD}'", "command: 'run ${PASSWORD} -v'", False),
        ("command: 'run one'", "command: 'run ${PASSWORD} -v'", True),
        ("volumes: ['/srv/a${PASSWORD}:/a:ro']", "volumes: ['/srv/b:/b:ro', '/srv/a${PASSWORD}:/a:ro']", False),
        ("volumes: ['/srv/a1:/a:ro']", "volumes: [{type: bind, source: '/srv/a${PASSWORD}', target: /a}]", True),
        ("sysctls: ['net.a=1${PASSWORD}']", "sysctls: ['net.a=1${PASSWORD}', net.b=1]", False),
        ("logging: {options: {token: one}}", "logging: {options: {token: '${PASSWORD}'}}", True),
        ("logging: {options: {token: '${PASSWORD}'}}", "logging: {options: {token: '${PASSWORD}', tag: web}}", False),
        ("mem_limit: 512m", "mem_limit: '51${PASSWORD}m'", True),
        ("container_name: 'web${PASSWORD}'", "container_name: 'web${PASSWORD}', user: app", False),
    ],
)
def test_stack_that_was_deployed_without_the_gate_is_compared_by_value(run, keys, changed, stops):
    async def story(manager):
        await manager.apply(load(shop(keys=keys), files={}, environment={}).spec)
        command = await run(manager, "apply", "--detach", text=shop("web:2", changed))
        assert (command.exit_code != 0, running(manager).image) == (stops, "web:1" if stops else "web:2"), command.output

    play(story)


SECRETS = "secrets: {a: {content: '%s'}, b: {content: '%s'}}"


@pytest.mark.parametrize(
    ("keys", "rest", "changed_keys", "changed_rest", "stops"),
    [
        ("secrets: [a, b]", SECRETS % ("x${U}", "1"), "secrets: [a, b]", SECRETS % ("x${U}", "2"), False),
        ("secrets: [a, b]", SECRETS % ("x1", "1"), "secrets: [a, b]", SECRETS % ("x${U}", "1"), True),
        (
            "secrets: [{source: a, mode: 400}]",
            SECRETS % ("1", "1"),
            "secrets: [b, {source: a, mode: 400}]",
            SECRETS % ("2", "1"),
            False,
        ),
        ("secrets: [a]", SECRETS % ("1", "1"), "secrets: [{source: a, mode: 400}]", SECRETS % ("1", "1"), True),
        ("networks: [a]", "networks: {a: {name: 'a${U}'}}", "networks: [a, b]", "networks: {a: {name: 'a${U}'}, b: }", False),
        ("networks: [a]", "networks: {a: {name: a1}}", "networks: [a]", "networks: {a: {name: 'a${U}'}}", True),
        (
            "volumes: ['db:/a']",
            "volumes: {db: {name: 'data${U}'}}",
            "volumes: ['db:/a', 'up:/b']",
            "volumes: {db: {name: 'data${U}'}, up: }",
            False,
        ),
        ("volumes: ['db:/a']", "volumes: {db: }", "volumes: ['db:/a']", "volumes: {db: {driver_opts: {o: 'addr=${U}'}}}", True),
    ],
)
def test_only_the_object_with_the_hazard_is_compared(run, keys, rest, changed_keys, changed_rest, stops):
    async def story(manager):
        await manager.apply(load(shop(keys=keys, rest=rest), files={}, environment={}).spec)
        command = await run(manager, "apply", "--detach", text=shop("web:2", changed_keys, changed_rest))
        assert running(manager).image == ("web:1" if stops else "web:2"), command.output
        assert ("error[spec." in command.output) == stops, command.output

    play(story)


def test_variable_that_is_lost_under_a_key_that_no_spec_has_stops(run):
    async def story(manager):
        keys = "container_name: 'web${PASSWORD}'"
        await run(manager, "apply", "--detach", text=shop(keys=keys), dotenv="PASSWORD=one")
        assert NOT_SET in (await run(manager, "apply", "--detach", text=shop("web:2", keys))).output
        assert running(manager).image == "web:1"

    play(story)


def test_client_that_knows_no_hazards_leaves_no_record_that_the_stack_has_none(run):
    async def story(manager):
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        stack = load(shop(), files={}, environment={}).spec
        await manager.calls.call(APPLY, ApplyRequest(stacks=(stack,), files=("stack.yaml",)), ANN)
        command = await run(manager, "apply", "--detach", text=shop("web:2", "command: [run, '${PASSWORD}', -v]"))
        assert (command.exit_code, running(manager).image) == (0, "web:2"), command.output

    play(story)


def test_stored_hazard_has_no_value_of_another_variable(run):
    async def story(manager):
        text = shop(keys="command: [run, '${TOKEN}${PASSWORD}']")
        await run(manager, "apply", "--detach", text=text, dotenv="TOKEN=hunter2\nPASSWORD=")
        await run(manager, "apply", "--detach", text=text, dotenv="TOKEN=hunter2")
        (hazard,) = manager.view.stacks.get("shop").file_hazards
        assert "hunter2" not in repr(hazard)

    play(story)


def test_rollback_to_a_release_with_a_hazard_is_not_stopped(run):
    async def story(manager):
        await manager.apply(load(shop(), files={}, environment={}).spec)
        await manager.settle()
        await run(manager, "apply", "--detach", text=shop(), dotenv="PASSWORD=one")
        assert (await run(manager, "rollback", "shop", "--detach", "--yes")).exit_code == 0
        assert running(manager).command == ("run", "")

    play(story)


def test_source_skips_only_the_stack_with_hazards_and_names_them_all():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": shop(), ".env": "PASSWORD=one", "blog.yaml": app("blog:1")})
        changed = shop("web:2", "command: [run, '${PASSWORD}'], env_file: web.env")
        source.commit({"shop.yaml": changed, ".env": None, "web.env": 'A="x"', "blog.yaml": app("blog:2")})
        assert NOT_SET in repr(await source.plan())
        with pytest.raises(StackdError, match="skipped stack shop"):
            await source.push({})
        assert source.images() == {"shop": "web:1", "blog": "blog:2"}
        assert NOT_SET in sync_error(status(source)).message
        assert "web.env:1: Swarm takes the value of A literally" in sync_error(status(source)).message
        assert status(source).warnings == ()

        await source.push({".env": "PASSWORD=", ".stackd.yaml": "env_file: compose"})
        assert (source.images()["shop"], running(manager).env, sync_error(status(source)).message) == ("web:2", ("A=x",), "")

    play(story)


def test_finder_stops_a_new_hazard_but_not_a_change_beside_one_that_runs(run):
    def find_root(_view, definition):
        for service in definition.services:
            if service.task.container.user == "root":
                yield Hazard(code="test.root", subject=service.name, message=f"{service.name} is root", choices=("no", "yes"))

    async def story(manager):
        await run(manager, "apply", "--detach", text=shop(keys="user: root"))
        with patch.object(finders, "FINDERS", (find_root,)):
            assert (await run(manager, "apply", "--detach", text=shop("web:2", "user: root"))).exit_code == 0
            assert "web is root" in (await run(manager, "status")).output
            second = shop("web:2", "user: root", "  job: {image: 'web:2', user: root}")
            refused = await run(manager, "apply", "--detach", text=second)
        assert ("job is root" in refused.output, "web is root" in refused.output) == (True, False)
        assert manager.view.service_named("shop_job") is None

    play(story)


OVERRIDDEN = {"shop/compose.yaml": app("web:1"), "shop/compose.override.yaml": app("web:dev")}


@pytest.mark.parametrize(
    ("choice", "image"),
    [
        ({".stackd.yaml": "overrides: merge"}, "web:dev"),
        ({".stackd.yaml": "exclude: [shop/compose.override.yaml]"}, "web:1"),
        ({".stackd.yaml": "stacks: {shop: {files: [shop/compose.yaml]}}"}, "web:1"),
        ({"shop/compose.override.yaml": None}, "web:1"),
    ],
)
def test_committed_override_file_stops_its_stack_until_someone_chooses(choice, image):
    async def story(manager):
        source = await PlannedSource(manager).add()
        with pytest.raises(StackdError, match="does not merge it into compose"):
            await source.push({**OVERRIDDEN, "blog.yaml": app("blog:1")})
        assert source.images() == {"blog": "blog:1"}
        await source.push(choice)
        assert (source.images()["shop"], status(source).warnings) == (image, ())

    play(story)


def test_override_file_that_is_added_later_stops_too():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"compose.yaml": app("web:1")})
        with pytest.raises(StackdError, match="does not merge it"):
            await source.push({"compose.override.yaml": app("web:dev")})

    play(story)


@pytest.mark.needs("git")
@pytest.mark.parametrize(
    ("path", "ignored", "stops"), [(".", "", True), (".", "*.override.*", False), ("compose.yaml", "", False)]
)
def test_local_override_file_is_no_hazard_if_git_ignores_it_or_the_user_names_the_files(run, tmp_path, path, ignored, stops):
    subprocess.run(["git", "init", "--quiet", tmp_path], check=True)
    (tmp_path / ".gitignore").write_text(ignored)
    (tmp_path / "compose.yaml").write_text("name: shop\n" + app("web:1"))
    (tmp_path / "compose.override.yaml").write_text(app("web:dev"))

    async def story(manager):
        for words in (("validate",), ("apply", "--detach")):
            command = await run(manager, *words, "-f", str(tmp_path / path))
            assert (command.exit_code != 0) == stops, command.output
        assert bool(manager.view.stacks) != stops

    play(story)


@pytest.mark.parametrize(("added", "stops"), [("volumes: ['data:/data']", True), ("user: app", False)])
def test_unset_variable_in_a_volume_stops_a_new_service_that_mounts_it(run, added, stops):
    volumes = "volumes: {data: {name: 'data${SUFFIX}'}}"

    async def story(manager):
        await run(manager, "apply", "--detach", text=shop(keys="user: app"))
        text = shop(keys="user: app", rest=f"  db: {{image: 'db:1', {added}}}\n{volumes}")
        command = await run(manager, "apply", "--detach", text=text)
        assert (manager.view.service_named("shop_db") is None) == stops, command.output

    play(story)


LISTED = "environment: [DB_PASSWORD, API_TOKEN, DEBUG]"


def test_listed_credentials_stop_until_the_line_of_the_hint_leaves_them_unset(run):
    async def story(manager):
        await run(manager, "apply", "--detach", "--yes", text=shop(keys=LISTED), dotenv="DB_PASSWORD=x\nAPI_TOKEN=y\n")
        stopped = await run(manager, "apply", "--detach", "--yes", text=shop(keys=LISTED))
        assert (stopped.exit_code, stopped.output.count("error[spec.variable.listed_unset]")) == (3, 2), stopped.output
        line = "x-stackd: {optional_variables: [DB_PASSWORD, API_TOKEN]}"
        assert line in " ".join(stopped.output.split())
        accepted = await run(manager, "apply", "--detach", "--yes", text=shop(keys=LISTED, rest=line))
        assert (accepted.exit_code, "credential" in accepted.output) == (0, False), accepted.output
        assert running(manager).env == ("API_TOKEN", "DB_PASSWORD", "DEBUG")

    play(story)


@pytest.mark.parametrize(
    ("keys", "dotenv"),
    [
        ("environment: [DEBUG, PUBLIC_KEY, TOKEN_LIFETIME]", ""),
        ("environment: [DB_PASSWORD]", "DB_PASSWORD=\n"),
        ("environment: [DB_PASSWORD, DB_PASSWORD_FILE=/run/secrets/db]", ""),
    ],
)
def test_listed_variable_that_is_no_missing_credential_stops_nothing(run, keys, dotenv):
    async def story(manager):
        command = await run(manager, "apply", "--detach", "--yes", text=shop(keys=keys), dotenv=dotenv)
        assert (command.exit_code, "credential" in command.output) == (0, False), command.output

    play(story)


def test_listed_credential_that_already_runs_unset_blocks_nothing_but_a_further_one_does(run):
    async def story(manager):
        await manager.apply(load(shop(keys="environment: [DB_PASSWORD]")).spec)
        changed = await run(manager, "apply", "--detach", "--yes", text=shop("web:2", "environment: [DB_PASSWORD]"))
        assert changed.exit_code == 0, changed.output
        further = await run(manager, "apply", "--detach", "--yes", text=shop("web:2", LISTED))
        assert (further.exit_code, further.output.count("error[spec.variable.listed_unset]")) == (3, 1), further.output

    play(story)
