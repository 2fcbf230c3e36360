"""Encrypted variables reach real tasks, and appear in no output and no file of the manager."""

from __future__ import annotations

import pytest

from tests.integration.node.secret_leaks_support import Secret, files_with
from tests.support.hosts.node import RunningNode

STACK = """
x-stackd: {dialect: compose, executor: auto}
x-app: &app
  image: python:3-alpine
  stop_signal: SIGKILL
  deploy: {update_config: {monitor: 200ms}}
services:
  web:
    <<: *app
    environment: {GIVEN: "${PW}"}
    command: python3 -c 'import os, sys, time; assert sys.argv[1:] == [os.environ["GIVEN"]]; time.sleep(600)' ${PW}
    healthcheck: {test: 'test "$$GIVEN" = ${PW}', interval: 300ms, start_period: 1m}
    secrets: [password]
  other:
    <<: *app
    environment: [OTHER]
    command: [python3, -c, "import time; time.sleep(600)"]
secrets:
  password: {environment: PW}
"""
PAGES = ("status", "service inspect shop_web -o json", "ps shop -o json", "secret ls", "events --limit 1000", "history -o json")


@pytest.mark.long
def test_value_is_applied_changed_and_rolled_back_without_a_leak(node: RunningNode) -> None:
    planted = Secret().text
    folder = node.home / "shop"
    folder.mkdir()
    (folder / "compose.yaml").write_text(STACK)

    def run(*arguments, succeeds=True):
        ended = node.cli(*arguments)
        assert (ended.code == 0) == succeeds, ended.out + ended.err
        assert planted not in ended.out + ended.err, arguments

    def deploy(value):
        (folder / ".env").write_text(f"PW='{value}'\nOTHER=same\n")
        run("secret", "encrypt", folder / ".env", "--to", folder / ".env.enc")
        run("plan", "-f", folder, "--show-values")
        run("apply", "-f", folder)

    def given():
        script = "import os; print(os.environ['GIVEN'], open('/run/secrets/password').read(), sep='|', end='')"
        return set(node.cli("exec", "shop_web", "python3", "-c", script).out.split("|"))

    first = f'{planted} "$HOME" #1\nend'
    run("secret", "keygen")
    deploy(first)
    assert given() == {first}
    other = [task.id for task in node.tasks("shop_other")]
    deploy(f"{planted}-2")
    assert given() == {f"{planted}-2"}
    run("rollback", "shop", "--yes")
    assert given() == {first}
    assert [task.id for task in node.tasks("shop_other")] == other

    (folder / "compose.yaml").write_text(STACK.replace("[python3,", "[$PW,"))
    run("apply", "-f", folder, succeeds=False)
    run("config", "-f", folder)
    for page in PAGES:
        run(*page.split())
    assert files_with(planted, node.data, node.home / "daemon.log") == []
