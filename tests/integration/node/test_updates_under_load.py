"""Three tasks behind one port of one node, asked all the time: nobody notices that they are replaced."""

from __future__ import annotations

import pytest

from tests.support.builders.stack_files import behind_one_port
from tests.support.clients.steady_requests import Requests
from tests.support.hosts.node import RunningNode, free_port


@pytest.mark.parametrize(("order", "checked"), [("start-first", True), ("start-first", False), ("stop-first", False)])
def test_no_request_fails_while_a_service_is_updated_on_one_node(node: RunningNode, order: str, checked: bool) -> None:
    port, file = free_port(), node.home / "hello.yaml"
    file.write_text(behind_one_port(port, "hello", order, checked=checked))
    done = node.cli("apply", "-f", file)
    assert done.code == 0, done.err
    before = {task.id for task in node.tasks("hello_web")}

    first = file.read_text()
    with Requests(port, page=b"hello") as asked:
        node.eventually(lambda: asked.answered > 20, "there are answers")
        release = 1
        while release == 1 or asked.answered < 100:  # on a busy machine one update may be over sooner
            release += 1
            # What is asked for is the same, so that each answer is right; the label makes it another release.
            file.write_text(first.replace("    command:\n", f"    labels: {{release: '{release}'}}\n    command:\n"))
            done = node.cli("apply", "-f", file)
            assert done.code == 0, done.err

    assert not before & {task.id for task in node.tasks("hello_web")}
    assert asked.failed == []
