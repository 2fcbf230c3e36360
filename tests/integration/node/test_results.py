"""The reported result of a deployment matches what really happened."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.builders.stack_files import workers
from tests.support.hosts.node import RunningNode

pytestmark = pytest.mark.usefixtures("shared_nodes")

CRASHING = """
x-stackd: {executor: auto}
services:
  web:
    image: python:3-alpine
    command: ["sh", "-c", "sleep 0.3; exit 3"]
    x-stackd: {update: {max_crashes: 0}}
    deploy:
      restart_policy: {delay: 100ms}
      update_config: {monitor: 3s}
"""


def _stack(node: RunningNode, release: str, update: str = "monitor: 200ms") -> Path:
    file = node.home / f"{release}.yaml"
    file.write_text(workers(release, update=update))
    return file


def test_apply_superseded_by_a_newer_deployment_reports_who_made_that_deployment(process_node: RunningNode) -> None:
    node = process_node
    assert node.cli("apply", "-f", _stack(node, "1")).code == 0
    with node.cli_in_background("apply", "-f", _stack(node, "2", "monitor: 200ms, delay: 1m")) as first:
        node.until(lambda services: 1 <= services["work_job"].updated < 3, "the first release is rolling out")
        second = node.cli("apply", "-f", _stack(node, "3"))
        _, said = first.communicate(timeout=30)
    assert second.code == 0, second.err
    assert first.returncode == 7
    assert "error[rollout.superseded]: work_job: changed again before it converged by local-user:" in said
    assert "environment" in said


def test_crash_looping_service_is_never_reported_as_converged(process_node: RunningNode) -> None:
    node = process_node
    file = node.home / "shop.yaml"
    file.write_text(CRASHING)
    assert node.cli("apply", "-f", file, "--timeout", "5s").code == 4
    node.until(lambda services: services["shop_web"].failures, "a task has failed")
    with node.watching() as seen:
        node.until(lambda services: services["shop_web"].failures > 3, "the service is crash-looping")
        node.until(lambda services: services["shop_web"].running, "a task runs between crashes")
        assert not node.status().converged
        assert "failures)" in node.cli("service", "ls").out
        assert "failures before)" in node.cli("service", "ps", "shop_web").out
    assert {services["shop_web"].health for services in seen} == {"degraded"}


def test_good_change_is_deployed_despite_a_failed_service_but_sync_converges_only_once_that_is_fixed(
    process_node: RunningNode,
) -> None:
    node = process_node
    node.write("one.yaml", workers(name="one", replicas=1))
    node.converged("one_job")
    node.write("one.yaml", workers("bad", name="one", replicas=1, update="monitor: 1m, failure_action: pause"))
    node.eventually(lambda: node.status().sources[0].state == "failed", "the update has failed")
    node.write("two.yaml", workers(name="two", replicas=1))
    node.converged("two_job")
    node.eventually(
        lambda: node.status().sources[0].state == "converged", "the revision that adds the other stack has converged"
    )
    status = node.status()
    assert (status.sources[0].standing, status.health, status.converged) == ("failed", "failed", False)
    node.write("one.yaml", workers(name="one", replicas=1))
    node.eventually(lambda: node.status().sources[0].standing == "converged", "the revision with the repair has converged")


def test_stack_is_not_pruned_when_its_directory_becomes_a_dangling_symlink(process_node: RunningNode) -> None:
    node = process_node
    for name in ("shop", "blog"):
        node.write(f"{name}/stack.yaml", workers(name=name, replicas=1))
    node.converged("shop_job", "blog_job")
    (before,) = node.tasks("shop_job")
    (node.source / "shop").rename(node.home / "elsewhere")
    (node.source / "shop").symlink_to("nowhere")
    node.eventually(lambda: node.status().sources[0].standing == "error", "the link is an error")
    assert node.tasks("shop_job") == [before]
    assert "shop" in node.cli("status").out
