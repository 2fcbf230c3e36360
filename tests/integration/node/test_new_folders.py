"""Without a dialect, a real node creates a project's missing writable folder, and a plan foresees any other."""

from __future__ import annotations

import pytest

from tests.integration.node.conftest import DOCKER, IMAGE, PROCESS
from tests.integration.node.running_services import run


@pytest.mark.long
@pytest.mark.parametrize("idle_node", [PROCESS, DOCKER], indirect=True)
def test_writable_folder_is_created_once_and_a_read_only_one_is_foreseen(idle_node):
    node = idle_node
    node.start()
    file = node.home / "shop/compose.yaml"
    file.parent.mkdir()

    def write(mount):
        service = f"image: {IMAGE}, command: [sleep, '999'], stop_grace_period: 1s, volumes: ['{mount}']"
        file.write_text(f"x-stackd: {{executor: auto}}\nservices: {{app: {{{service}}}}}")

    write("./data:/data:ro")
    plan = node.cli("plan", "-f", str(file))
    assert f"mkdir -p {file.parent / 'data'}" in plan.out + plan.err

    write("./data:/data")
    applied = node.cli("apply", "-f", str(file), seconds=120)
    assert applied.code == 0, applied.err
    assert "mkdir" not in applied.out + applied.err
    run(node, "shop_app", "echo 1 > /data/order")
    assert (file.parent / "data/order").read_text() == "1\n"

    again = node.cli("apply", "-f", str(file), "--detach")
    assert "Unchanged" in again.out + again.err
