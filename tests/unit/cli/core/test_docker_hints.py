"""Tests that Docker commands either work in stackd or print a hint about the equivalent command."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.api.control.service import ApplyRequest, ApplyResponse, ListRequest
from stackd.cli.commands.read_stacks import read_stacks
from stackd.cli.core.docker_run_hint import stack_file_hint
from stackd.cli.stack_selection import StackSelection
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_plan, a_service, a_service_plan


def test_stack_deploy_applies_the_file_under_the_given_name(stackd: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"
    file.write_text("services:\n  web:\n    image: nginx\n")
    stackd.control.planned = a_plan(a_service_plan(action="create"))
    stackd.control.apply_response = ApplyResponse(revision="r1", changed=True, services=("shop_web",), submissions=(5,))
    stackd.control.pushed = ([a_service()],)
    for command in ("deploy", "up"):
        stackd.control.calls.clear()
        assert stackd("stack", command, "-c", str(file), "shop").code == 0
        (request,) = [request for request in stackd.control.requests if isinstance(request, ApplyRequest)]
        assert [stack.name for stack in request.stacks] == ["shop"]


def test_with_registry_auth_is_rejected_with_a_hint(stackd: CliRunner) -> None:
    ended = stackd("stack", "deploy", "--with-registry-auth", "-c", "compose.yaml", "shop")
    assert ended.code == 64
    assert "`stackd registry login HOST`" in ended.err


def test_ps_lists_running_tasks_of_all_services(stackd: CliRunner) -> None:
    assert stackd("ps").code == 0
    assert ListRequest(service="", history=False) in stackd.control.requests


@pytest.mark.parametrize("words", [("info",), ("swarm", "info"), ("service", "list"), ("stack", "list"), ("node", "list")])
def test_docker_command_aliases_work(stackd: CliRunner, words: tuple[str, ...]) -> None:
    assert stackd(*words, "--host", "unix:///run/stackd.sock").code == 0


def test_unknown_command_suggests_the_matching_subcommand_with_its_arguments(stackd: CliRunner) -> None:
    ended = stackd("scale", "shop_web=3")
    assert ended.code == 64
    assert ended.err == "error: No such command 'scale'.\n  hint: did you mean `stackd service scale shop_web=3`?\n"


def test_command_suggested_in_place_of_a_docker_command_has_shell_quoted_arguments(stackd: CliRunner) -> None:
    assert "--follow 'x; echo y'`" in stackd("attach", "x; echo y").err


def test_docker_run_hint_converts_common_options_to_a_valid_stack_file(tmp_path: Path) -> None:
    typed = "--name web -p published=8080,target=80 --replicas=2 -e PRICE=$5 --network all -v data:/srv nginx:1.27 -g x"
    hint = stack_file_hint(typed.split())
    assert hint.startswith("save this as web.yaml, then `stackd apply -f web.yaml`\n")
    file = tmp_path / "web.yaml"
    file.write_text("\n".join(line[4:] for line in hint.splitlines()[2:]))
    (stack,) = read_stacks(StackSelection((str(file),)), {})
    (service,) = stack.spec.services
    assert (service.name, service.settings.replicas) == ("web", 2)
    container = service.task.container
    assert (container.image, container.command, container.env) == ("nginx:1.27", ("-g", "x"), ("PRICE=$5",))
    assert [(port.published, port.target) for port in service.task.ports] == [(8080, 80)]


@pytest.mark.parametrize("typed", ["--gpus all x", "", "--replicas many x", "--name"])
def test_docker_run_hint_suggests_stackd_new_for_unsupported_arguments(typed: str) -> None:
    assert "stackd new" in stack_file_hint(typed.split())


@pytest.mark.parametrize("option", [("-d",), ("-f", "compose.yaml")])
def test_stackd_up_with_docker_compose_up_options_suggests_stackd_apply(stackd: CliRunner, option: tuple[str, ...]) -> None:
    ended = stackd("up", *option)
    assert ended.code == 64
    assert "`stackd apply -f FILE`" in ended.err


def test_stack_deploy_name_overrides_the_name_in_the_file(stackd: CliRunner, tmp_path: Path) -> None:
    (tmp_path / "compose.yaml").write_text("name: shop\nservices: {web: {image: nginx}}\n")
    assert stackd("stack", "deploy", "--detach", "-c", str(tmp_path / "compose.yaml"), "staging").code == 0
    assert [stack.name for stack in stackd.control.requests[-1].stacks] == ["staging"]


@pytest.mark.parametrize("typed", ["-d -p 80:80 nginx", "--rm nginx:1.27", "-e A=1 nginx"])
def test_stackd_run_with_docker_run_arguments_shows_a_stack_file(stackd: CliRunner, typed: str) -> None:
    ended = stackd("run", *typed.split())
    assert ended.code == 64
    assert "save this as nginx.yaml" in ended.err
