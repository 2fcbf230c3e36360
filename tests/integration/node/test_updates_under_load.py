"""Three tasks behind one published port are replaced under constant load without a failed request."""

from __future__ import annotations

import pytest

from tests.support.builders.stack_files import behind_one_port
from tests.support.clients.steady_requests import Requests
from tests.support.hosts.node import RunningNode, free_port


@pytest.mark.parametrize(("order", "checked"), [("start-first", True), ("start-first", False), ("stop-first", False)])
def test_no_request_fails_during_a_rolling_update_on_one_node(node: RunningNode, order: str, checked: bool) -> None:
    port, file = free_port(), node.home / "hello.yaml"
    file.write_text(behind_one_port(port, "hello", order, checked=checked))
    done = node.cli("apply", "-f", file)
    assert done.code == 0, done.err
    before = {task.id for task in node.tasks("hello_web")}

    first = file.read_text()
    with Requests(port, page=b"hello") as asked:
        node.eventually(lambda: asked.answered > 20, "the service responds")
        release = 1
        while release == 1 or asked.answered < 100:  # on a busy machine, one update may finish before 100 responses
            release += 1
            # The response stays the same, so that it can be checked. The label alone triggers the update.
            file.write_text(first.replace("    command:\n", f"    labels: {{release: '{release}'}}\n    command:\n"))
            done = node.cli("apply", "-f", file)
            assert done.code == 0, done.err

    assert not before & {task.id for task in node.tasks("hello_web")}
    assert asked.failed == []
