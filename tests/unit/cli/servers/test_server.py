"""Tests what `stackd launch --server` makes of a server that isn't prepared. Its programs, and `ssh`, are scripts."""

from contextlib import closing, nullcontext
from types import SimpleNamespace

import pytest

from stackd.base.errors import StackdError
from stackd.cli.commands.launch.target import LAUNCH
from stackd.cli.servers.contexts import await_ready_node
from stackd.cli.servers.server import Server
from tests.support.fakes.control_service import a_node

SSH = """
for last; do :; done
case $1 in
  -G) echo "user ${last%@*}" ;;
  -T) echo Welcome; eval "$last" ;;
esac
"""


@pytest.fixture
def server_with(tmp_path, monkeypatch):
    def create(user="ann", **programs):
        for name, script in ({"ssh": SSH, "sudo": 'shift; "$@"'} | programs).items():
            (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
            (tmp_path / name).chmod(0o755)
        monkeypatch.setenv("PATH", str(tmp_path))
        return closing(Server(f"{user}@server.test", LAUNCH))

    return create


@pytest.mark.parametrize(
    ("setup", "message", "hint"),
    [
        ({}, "cannot run stackd", "with pip"),
        ({"sudo": "echo a password is required >&2; exit 1"}, "a password is required", "ann ALL=(ALL) NOPASSWD"),
        ({"stackd": "echo no leader >&2; [ $1 = --help ]"}, "info` failed on ann@server.test: no leader", "correct that"),
        ({"stackd": """printf '{\n"node": null}'"""}, "remote cluster", "stackd context use local"),
    ],
)
def test_each_cause_of_a_failure_has_its_own_hint(server_with, setup, message, hint):
    with server_with(**setup) as server, pytest.raises(StackdError, match=message) as raised:
        server.node_state()
    assert hint in raised.value.hint


def test_missing_docker_is_named(server_with):
    with server_with() as server, pytest.raises(StackdError) as raised:
        server.run("docker", "ps")
    assert "install Docker" in raised.value.hint


@pytest.mark.parametrize(("version", "buildx_exit", "lacks"), [("20.10", 1, False), ("26.1", 1, True), ("26.1", 0, False)])
def test_only_a_new_docker_needs_buildx(server_with, version, buildx_exit, lacks):
    with server_with(docker=f"[ $1 = --version ] || exit {buildx_exit}; echo Docker version {version}") as server:
        assert server.lacks_buildx() is lacks


def test_new_cluster_is_awaited_until_its_node_has_registered(monkeypatch):
    answers = [(), (a_node(state="down"),), (a_node(state="ready"),)]
    daemon = SimpleNamespace(call=lambda *_: SimpleNamespace(items=answers.pop(0)))
    monkeypatch.setattr("time.sleep", lambda _: None)
    await_ready_node(SimpleNamespace(daemon=lambda: nullcontext(daemon)), None)
    assert answers == []
