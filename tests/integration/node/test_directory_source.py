"""Tasks follow the stack files in a directory source as they are created, edited and deleted."""

from __future__ import annotations

import pytest

from tests.support.builders.stack_files import web, workers
from tests.support.hosts.node import RunningNode, free_port, http

pytestmark = pytest.mark.quick


def test_node_synced_with_a_directory_deploys_a_new_stack_file_and_rolls_out_an_edit(node: RunningNode) -> None:
    port = free_port()
    node.write("hello.yaml", web(port, "good morning"))
    node.converged("hello_web")
    (first,) = node.tasks("hello_web")
    node.eventually(lambda: http(port) == "good morning", "the web server answers")

    node.change("hello_web", lambda: node.write("hello.yaml", web(port, "good evening")))

    node.eventually(lambda: http(port) == "good evening", "the new one answers")
    new, old = node.history("hello_web")
    assert (new.state, new.desired_state) == ("running", "running")
    assert (old.id, old.state, old.exit_code) == (first.id, "shutdown", 0)
    assert new.spec_version > old.spec_version


def test_deleting_a_file_prunes_its_stack_but_pruning_the_last_stack_needs_approval(node: RunningNode) -> None:
    node.write("one.yaml", workers(name="one", replicas=1))
    two = node.write("two.yaml", workers(name="two", replicas=1))
    node.converged("one_job", "two_job")
    (kept,) = node.tasks("one_job")

    two.unlink()
    node.until(lambda services: services["one_job"].converged and "two_job" not in services, "stack two is pruned")
    assert [stack.name for stack in node.status().stacks] == ["one"]

    (node.source / "one.yaml").unlink()
    node.eventually(lambda: node.status().sources[0].held_prune == ("one",), "the removal is held back")
    assert "stackd sync main --approve-prune" in node.cli("status").out
    assert [task.id for task in node.tasks("one_job")] == [kept.id]

    done = node.cli("sync", "--approve-prune")
    assert done.code == 0, done.err
    node.until(lambda services: not services, "stack one is pruned")
