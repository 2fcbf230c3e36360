"""The Python client against a real node: the examples of its page, its errors and its options."""

import doctest
import os
import re
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from stackd import Client, ClientError
from tests.support.hosts.node import running_node

PAGE = Path(__file__).parents[3] / "docs/reference/python.md"


@pytest.fixture
def node(tmp_path, monkeypatch):
    with running_node("process") as node, monkeypatch.context() as patch:
        (tmp_path / "stack.yaml").write_text(re.search(r"```yaml\n(.*?)```", PAGE.read_text(), re.DOTALL)[1])
        (tmp_path / "click.py").write_text("raise SystemExit('imported from the working directory')")
        patch.chdir(tmp_path)
        patch.setenv("STACKD_HOST", node.host)
        yield node


def failure(call):
    with pytest.raises(ClientError) as raised:
        call()
    return raised.value


def test_examples_of_the_manual_print_what_the_page_shows(node):
    failed, attempted = doctest.testfile(str(PAGE), module_relative=False)
    assert not failed
    assert attempted > 10


def test_options_take_effect_and_closing_a_stream_ends_its_process(node):
    client = Client(node.host, variables={"VERSION": "ü"})
    assert client.apply(Path("stack.yaml"), name="other").services == ("other_worker",)
    children = Path(f"/proc/self/task/{os.getpid()}/children")
    before = children.read_text()
    lines = client.logs("other", follow=True, since=timedelta(hours=1))
    assert next(lines).line == "version ü"
    lines.close()
    assert children.read_text() == before
    assert list(client.logs("other", tail=0)) == list(client.logs("other", since=datetime.now())) == []

    Path("stack.yaml").write_text(Path("stack.yaml").read_text().replace("worker", "next"))
    refusal = failure(lambda: client.apply("stack.yaml", name="other"))
    assert (refusal.code, refusal.exit_code) == ("apply.confirm", 3)
    assert client.apply("stack.yaml", name="other", yes=True, wait=False).services == ("other_next",)
    assert failure(lambda: client.status("--help")).code == "service.unknown"


def test_apply_returns_the_warnings_about_the_file_and_the_plan(node):
    clash = "ports: ['80:80'], x-stackd: {route: 'shop.test:80'}, deploy: {replicas: 0}"
    Path("stack.yaml").write_text(f"name: shop\nservices:\n  web: {{image: app, build: ., {clash}}}\n")
    of_file, *of_plan = Client(node.host).apply("stack.yaml", wait=False).warnings
    assert of_file.message.startswith("stack.yaml:3:")
    assert any("remove the port" in one.hint for one in of_plan)


def test_errors_have_their_code_and_position(tmp_path):
    client = Client(f"unix://{tmp_path}/none")
    (tmp_path / "stack.yaml").write_text("name: shop\nservices:\n  web: {image: a, prots: []}\n")
    assert failure(lambda: client.plan(tmp_path)).position.line == 3
    assert failure(lambda: list(client.events())).code == "api.no_daemon"


def test_arguments_that_no_command_can_take_raise_the_clients_own_error(tmp_path):
    client = Client(f"unix://{tmp_path}/none")
    assert failure(lambda: Client(context="")).exit_code == 64
    assert isinstance(failure(lambda: Client("unix:///a", context="prod")), ValueError)
    assert "null byte" in failure(lambda: client.status("a\0")).message
    assert "too long" in failure(lambda: list(client.logs("a" * 3_000_000))).message
    assert "timeout" in failure(lambda: client.wait(timeout=float("inf"))).message
