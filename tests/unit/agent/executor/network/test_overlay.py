"""What a node's overlay networks ask of their reconciler."""

import asyncio

import pytest

from stackd.agent.executor.docker.network.overlay import ContainerNetworks
from stackd.agent.executor.network import overlay
from tests.support.builders.docker import a_context


class FakeReconciler:
    """Keeps the state that the real one would put into the kernel."""

    def __init__(self):
        self.is_running = False
        self.serving = {}

    def open(self, _members):
        self.is_running = True

    def close(self):
        self.is_running = False

    def set_serving(self, task_id, *, serves):
        self.serving[task_id] = serves


@pytest.fixture
def reconciler(monkeypatch):
    fake = FakeReconciler()
    monkeypatch.setattr(overlay, "OverlayReconciler", lambda *_: fake)
    return fake


def test_closing_the_networks_stops_their_reconciler(tmp_path, reconciler):
    networks = overlay.OverlayNetworks(tmp_path, lambda _: None, tuple)
    networks.open([])
    assert reconciler.is_running
    networks.close()
    assert not reconciler.is_running


def test_exited_container_gets_no_new_connections(tmp_path, reconciler):
    networks, task = ContainerNetworks(tmp_path), a_context()
    networks.overlay.open([])
    networks.create_start_gate(task)
    networks.overlay.serve(task.id, serves=True)
    asyncio.run(networks.withdraw(task.id))
    assert reconciler.serving == {task.id: False}
