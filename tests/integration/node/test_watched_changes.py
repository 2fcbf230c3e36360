"""A real daemon follows the shared variables of a watched directory, and `wait` outlasts the directory's grace period."""

import pytest

from tests.support.builders.stack_files import workers
from tests.support.hosts.node import RunningNode

pytestmark = pytest.mark.long

SLEEPER = "{image: 'python:3-alpine', command: [python3, -c, 'import time; time.sleep(600)'], stop_signal: SIGKILL, MORE}"


def stack(**services: str) -> str:
    more = "deploy: {update_config: {monitor: 200ms}}, x-stackd: {executor: auto}, environment: "
    return "services:\n" + "".join(f"  {name}: {SLEEPER.replace('MORE', more + env)}\n" for name, env in services.items())


def test_a_shared_value_replaces_its_user(node: RunningNode) -> None:
    node.write("common.env", "DOMAIN=a.test\n")
    node.write(".stackd.yaml", "variables: [common.env]\n")
    node.write("shop.yaml", stack(web="[DOMAIN]", cron="[]"))
    node.converged("shop_web", "shop_cron")
    cron = node.tasks("shop_cron")
    node.change("shop_web", lambda: node.write("common.env", "DOMAIN=b.test\n"))
    assert "DOMAIN=b.test" in node.cli("service", "inspect", "shop_web", "-o", "json").out
    assert node.tasks("shop_cron") == cron


def test_wait_returns_only_once_a_held_change_runs(node: RunningNode) -> None:
    node.write("shop.yaml", stack(web="[V=1]", cron="[]"))
    (by_hand := node.home / "work.yaml").write_text(workers("1"))
    assert node.cli("apply", "-f", by_hand).code == 0
    node.converged("shop_web", "shop_cron", "work_job")
    node.write("shop.yaml", stack(web="[V=2]"))
    node.eventually(lambda: "missing files" in node.cli("wait", "shop", "--timeout", "200ms").err, "the change is held")
    assert node.cli("wait", "work", "--timeout", "1s").code == 0, "no directory deploys this stack"
    assert node.cli("wait", "shop").code == 0
    assert "V=2" in node.cli("service", "inspect", "shop_web", "-o", "json").out
    assert node.services()["shop_web"].converged
