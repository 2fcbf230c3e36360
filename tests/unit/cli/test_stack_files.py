"""Tests of how commands find and load stack files: directories, variables, profiles, overrides and project directories."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import pytest

from stackd.api.control.service import ApplyRequest
from stackd.gitops.reader import StackReader
from stackd.gitops.trees.directory import DirectoryTree
from tests.support.fakes.cli_runner import CliRunner, CommandResult

WEB = "services:\n  web:\n    image: nginx:${TAG:-none}\n"


@pytest.fixture
def files(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    return tmp_path


def write(folder: Path, contents: dict[str, str]) -> None:
    for path, text in contents.items():
        (folder / path).parent.mkdir(parents=True, exist_ok=True)
        (folder / path).write_text(text)


def long_form(ended: CommandResult) -> Any:
    assert ended.code == 0, ended.err
    return json.loads(ended.out)


def image(ended: CommandResult) -> str:
    return str(long_form(ended)["services"]["web"]["image"])


def test_variables_are_read_from_the_dotenv_next_to_the_stack_file(stackd: CliRunner, files: Path) -> None:
    write(files, {"shop/stack.yaml": WEB, "shop/.env": "TAG=1.27", ".env": "TAG=wrong"})
    command = ("config", "-f", "shop/stack.yaml", "-o", "json")
    assert image(stackd(*command)) == "nginx:1.27"
    stackd.environment["TAG"] = "outside"
    assert image(stackd(*command)) == "nginx:outside"


def test_env_file_option_replaces_the_default_dotenv(stackd: CliRunner, files: Path) -> None:
    write(files, {"shop/stack.yaml": WEB, "shop/.env": "TAG=no", "one.env": "TAG=1\nMINOR=5", "two.env": "TAG=2.$MINOR"})
    assert image(stackd("config", "-f", "shop", "--env-file", "one.env", "--env-file", "two.env", "-o", "json")) == "nginx:2.5"
    missing = stackd("validate", "-f", "shop", "--env-file", "three.env")
    assert (missing.code, missing.err) == (
        1,
        'error[spec.file.missing]: file "three.env" not found\n'
        "  hint: --env-file paths are relative to the current directory\n",
    )


def test_dotenv_error_is_reported_once_with_its_position(stackd: CliRunner, files: Path) -> None:
    write(files, {"a.yaml": WEB, "b.yaml": WEB, ".env": "TAG 1"})
    ended = stackd("validate", "-f", ".")
    assert ended.out == (
        '.env:1:1: error[spec.env_file.bad]: the line has no = after the name "TAG"\n'
        "   1 | TAG 1\n     | ^^^^^  write NAME=VALUE\n2 files, 1 error\n"
    )


@pytest.mark.parametrize("profiles", [("--profile", "debug"), ("--profile", "x", "--profile", "debug"), ("--profile", "*")])
def test_profile_option_enables_services(stackd: CliRunner, files: Path, profiles: tuple[str, ...]) -> None:
    write(files, {"shop.yaml": WEB + "  shell: {image: busybox, profiles: [debug]}\n"})
    assert list(long_form(stackd("config", "-f", "shop.yaml", "-o", "json"))["services"]) == ["web"]
    assert list(long_form(stackd("config", "-f", "shop.yaml", "-o", "json", *profiles))["services"]) == ["shell", "web"]


def test_compose_profiles_variable_enables_services(stackd: CliRunner, files: Path) -> None:
    write(files, {"shop.yaml": WEB + "  shell: {image: busybox, profiles: [debug]}\n"})
    stackd.environment["COMPOSE_PROFILES"] = "x,debug"
    assert "shell" in long_form(stackd("config", "-f", "shop.yaml", "-o", "json"))["services"]


def test_paths_in_merged_files_are_relative_to_the_first_file(stackd: CliRunner, files: Path) -> None:
    mounts = "services:\n  web:\n    volumes: ['./{0}:/{0}']\n"
    write(files, {"a/one.yaml": WEB + "    volumes: ['./a:/a']\n", "b/two.yaml": mounts.format("b")})
    web = long_form(stackd("config", "-f", "a/one.yaml", "-f", "b/two.yaml", "-o", "json"))["services"]["web"]
    assert [mount["source"] for mount in web["volumes"]] == [f"{files}/a/a", f"{files}/a/b"]


def test_project_directory_sets_the_base_for_relative_paths(stackd: CliRunner, files: Path) -> None:
    text = WEB + "    env_file: web.env\n    volumes: ['./html:/srv']\n    extends: {file: base.yml, service: app}\n"
    write(files, {"a/stack.yaml": text, "b/.env": "TAG=3", "b/web.env": "A=1", "b/base.yml": "services: {app: {user: u}}"})
    command = ("config", "-f", "a/stack.yaml", "--project-directory", "b")
    web = long_form(stackd(*command, "-o", "json"))["services"]["web"]
    del web["x-stackd"]  # the defaults
    assert web == {
        "env_file": ["web.env"],
        "environment": {"A": "1"},
        "image": "nginx:3",
        "user": "u",
        "volumes": [{"type": "bind", "source": f"{files}/b/html", "target": "/srv"}],
    }
    bodies = json.loads(stackd(*command, "-o", "docker").out)
    assert bodies["services"][0]["Name"] == "b_web"


def test_error_in_an_extended_file_is_reported_at_its_real_path(stackd: CliRunner, files: Path) -> None:
    text = "services: {web: {extends: {file: base.yml, service: app}}}"
    write(files, {"a/stack.yaml": text, "b/base.yml": "services: {app: {image: x, stop_signal: SIGFOO}}"})
    ended = stackd("validate", "-f", "a/stack.yaml", "--project-directory", "b")
    assert ended.out.startswith("b/base.yml:1:41: error[spec.signal.bad]")
    write(files, {"c/more.yaml": "services: {web: {extends: {file: base.yml, service: app}}}", "b/first.yaml": WEB})
    ended = stackd("validate", "-f", "b/first.yaml", "-f", "c/more.yaml", "-n", "shop")
    assert ended.out.startswith("b/base.yml:1:41: error[spec.signal.bad]")


def test_each_stack_in_a_directory_uses_its_own_dotenv(stackd: CliRunner, files: Path) -> None:
    needs = WEB.replace(":-none", ":?say which")
    write(files, {"a/stack.yaml": needs, "b/compose.yaml": needs, "a/.env": "TAG=1"})
    ended = stackd("validate", "-f", ".")
    assert ended.out.splitlines()[0].startswith("b/compose.yaml:3:18: error[spec.variable.required]")
    assert ended.out.endswith("2 files, 1 error\n")


def test_plan_and_apply_load_stack_files_the_same_way(stackd: CliRunner, files: Path) -> None:
    write(files, {"shop.yaml": WEB + "  shell: {image: busybox, profiles: [debug]}\n", "x.env": "TAG=4"})
    for command in (("plan",), ("apply", "--detach")):
        ended = stackd(*command, "-f", "shop.yaml", "--env-file", "x.env", "--profile", "debug", "-o", "json")
        assert ended.code == 0, ended.err
        (stack,) = stackd.control.requests[-1].stacks
        assert [(each.name, each.task.container.image) for each in stack.services] == [("shell", "busybox"), ("web", "nginx:4")]


def test_project_name_option_overrides_the_name_in_the_files(stackd: CliRunner, files: Path) -> None:
    write(files, {"shop.yaml": "name: shop\n" + WEB, "more.yaml": "name: more\n"})
    assert long_form(stackd("config", "-f", "shop.yaml", "-p", "staging", "-o", "json"))["name"] == "staging"
    ended = stackd("apply", "--detach", "-f", "shop.yaml", "-f", "more.yaml", "--project-name", "staging")
    assert ended.code == 0, ended.err
    assert [stack.name for stack in stackd.control.requests[-1].stacks] == ["staging"]
    assert "spec.name.bad" in stackd("validate", "-f", "shop.yaml", "-p", "Sta ging").out


@pytest.mark.parametrize("command", [("config",), ("apply", "--detach"), ("plan",)])
def test_name_option_warns_if_the_file_sets_another_name(stackd: CliRunner, files: Path, command: tuple[str, ...]) -> None:
    write(files, {"shop.yaml": "name: shop\n" + WEB})
    ended = stackd(*command, "-f", "shop.yaml", "-n", "staging")
    assert ended.code == 0
    assert (
        'shop.yaml:1:7: warning[cli.name.unused]: the stack is named "shop" in the file, so "staging" is ignored' in ended.err
    )
    assert "use -p staging" in ended.err
    for same in (("-n", "shop"), ("-n", "staging", "-p", "other")):
        assert "cli.name.unused" not in stackd(*command, "-f", "shop.yaml", *same).err


def test_compose_override_file_is_an_error_if_found_in_a_directory_and_is_merged_if_named(
    stackd: CliRunner, files: Path
) -> None:
    write(files, {"compose.yaml": WEB, "compose.override.yaml": "services: {web: {user: u}}\n"})
    found = stackd("validate", "-f", ".")
    assert (found.code, found.out.count("[source.override.ignored]")) == (1, 1)
    assert "error[source.override.ignored]: compose.override.yaml is ignored" in found.out
    both = ("-f", "compose.yaml", "-f", "compose.override.yaml")
    assert stackd("validate", *both).code == 0
    assert long_form(stackd("config", *both, "-o", "json"))["services"]["web"]["user"] == "u"


@pytest.mark.parametrize("other", [{"a.secrets.yaml": "key: ENC[AES256_GCM,data:x]"}, {"stack.override.yaml": WEB}])
def test_files_that_a_source_does_not_take_for_stacks_are_not_counted_or_merged(stackd, files, other):
    write(files / "shop", {"stack.yaml": WEB, **other})
    assert image(stackd("config", "-f", "shop", "-p", "copy", "-o", "json")) == "nginx:none"
    assert "1 file, no errors" in stackd("validate", "-f", "shop").out


def applied(stackd: CliRunner, path: str) -> set[str]:
    ended = stackd("apply", "-f", path, "--detach")
    assert ended.code == 0, ended.err
    (request,) = (one for one in stackd.control.requests if isinstance(one, ApplyRequest))
    return {stack.name for stack in request.stacks}


def test_apply_deploys_the_stacks_that_a_source_finds_and_nothing_else(stackd: CliRunner, files: Path) -> None:
    stacks = {"shop/compose.yaml": WEB, "apps/wiki.compose.yaml": WEB, "blog/docker-compose.prod.yml": WEB}
    others = {
        "shop/docker-compose.dev.yml": WEB,
        "apps/test.docker-compose.yml": WEB,
        "tests/compose.yaml": WEB,
        "node_modules/tool/tool.compose.yaml": WEB,
        "aws/network-stack.yaml": "Resources: {Vpc: {Type: 'AWS::EC2::VPC'}}\n",
        "common.yaml": WEB,
    }
    write(files, stacks | others | {"mail.yaml": "include: [common.yaml]\n"})
    found = StackReader({}).read(DirectoryTree(files), "ops").stacks
    assert applied(stackd, ".") == {one.spec.name for one in found} == {"shop", "wiki", "blog", "mail"}


@pytest.mark.parametrize(("path", "expected"), [("apps", {"shop"}), ("apps/old", {"wiki"})])
def test_apply_obeys_exclude_above_the_directory_unless_that_is_excluded_itself(stackd, files, path, expected):
    write(files, {".stackd.yaml": "exclude: [apps/old]", "apps/shop/compose.yaml": WEB, "apps/old/wiki.compose.yaml": WEB})
    assert applied(stackd, path) == expected


def test_apply_deploys_nothing_if_one_file_is_invalid(stackd: CliRunner, files: Path) -> None:
    write(files, {".stackd.yaml": "on_error: skip-stack", "shop.yaml": WEB, "blog.yaml": "services: {web: {imag: blog}}\n"})
    ended = stackd("apply", "-f", ".", "--detach")
    assert (ended.code, stackd.control.requests) == (1, [])
    assert "blog.yaml:1:18: error[spec.key.unknown]" in ended.err


def test_stack_deploy_sends_the_defaults(stackd: CliRunner, files: Path) -> None:
    write(files, {"shop.yaml": WEB})
    assert stackd("stack", "deploy", "-c", "shop.yaml", "shop", "--detach").code == 0
    (request,) = (one for one in stackd.control.requests if isinstance(one, ApplyRequest))
    (web,) = request.stacks[0].services
    assert (web.settings.update.failure_action, web.task.executor) == ("rollback", "container")


@pytest.mark.parametrize(
    ("name", "text", "users"),
    [
        ("extra.yaml", "services: {web: {user: u}}", {"shop": ["u"]}),
        ("extra.yaml", "volumes: {data: }", {"shop": [""]}),
        ("blog.yaml", "services: {web: {image: a, user: u}}", {"shop": [""], "blog": ["u"]}),
    ],
)
def test_second_file_is_merged_only_if_it_cannot_stand_alone(stackd, files, name, text, users):
    write(files, {"shop.yaml": WEB, name: text})
    ended = stackd("apply", "--detach", "-f", "shop.yaml", "-f", name)
    assert ended.code == 0, ended.err
    stacks = stackd.control.requests[-1].stacks
    assert {stack.name: [service.task.container.user for service in stack.services] for stack in stacks} == users


@pytest.mark.parametrize(("name", "head"), [("blog/stack.yaml", ""), ("blog.yaml", "name: blog\n")])
def test_another_stack_with_a_mistake_is_not_merged(stackd, files, name, head):
    (files / "blog").mkdir()
    write(files, {"shop.yaml": WEB, name: head + "services: {web: {user: u}}"})
    assert "spec.image.missing" in stackd("validate", "-f", "shop.yaml", "-f", name).out


@pytest.mark.parametrize(("first", "is_merged"), [("shop.yaml", False), ("compose.yaml", True)])
def test_undeclared_network_makes_a_layer_only_of_a_file_with_a_standard_name(stackd, files, first, is_merged):
    base = "services: {web: {image: shop, networks: [front]}}\nnetworks: {front: {}}"
    write(files, {first: base, "blog.yaml": "services: {web: {image: blog, networks: [front]}}"})
    ended = stackd("validate", "-f", first, "-f", "blog.yaml")
    assert (ended.code == 0, "spec.reference.undefined" not in ended.out) == (is_merged, is_merged)


@pytest.mark.parametrize("name", [".stackd", ".stackd-cluster"])
@pytest.mark.parametrize("command", [("validate", "-f", "."), ("apply", "--detach", "-f", "shop/stack.yaml")])
def test_settings_with_the_short_ending_are_refused(stackd, files, name, command):
    write(files / "shop", {"stack.yaml": WEB})
    write(files, {f"{name}.yml": "approval: manual"})
    ended = stackd(*command)
    assert ended.code != 0
    assert f"rename it to {name}.yaml" in ended.out + ended.err
