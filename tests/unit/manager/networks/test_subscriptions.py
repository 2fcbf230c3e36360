"""Tests of the index of which nodes receive the updates of each network."""

from __future__ import annotations

from stackd.manager.networks.endpoints import WHOLE
from stackd.manager.networks.proxy_endpoints import PROXY_SERVICE_ID, proxy_task_id
from stackd.manager.networks.subscriptions import NetworkSubscriptions

CONNECTED = ["n1", "n2", "n3"]


def test_network_change_goes_only_to_the_nodes_that_use_the_network_now() -> None:
    subscriptions = NetworkSubscriptions()
    subscriptions.replace("n1", {"front", "back"})
    subscriptions.replace("n2", {"back"})
    assert subscriptions.recipients({"back": {WHOLE}}, CONNECTED) == ["n1", "n2"]
    subscriptions.replace("n1", {"front"})
    assert subscriptions.recipients({"back": {WHOLE}}, CONNECTED) == ["n2"]
    subscriptions.replace("n2", set())
    assert subscriptions.recipients({"back": {WHOLE}}, CONNECTED) == []
    assert subscriptions.recipients({"back": {WHOLE}, "front": {WHOLE}}, CONNECTED) == ["n1"]


def test_new_address_of_an_ingress_proxy_reaches_a_node_that_does_not_use_the_network_yet() -> None:
    changed = {"front": {(PROXY_SERVICE_ID, proxy_task_id("n3"))}}
    assert "n3" in NetworkSubscriptions().recipients(changed, CONNECTED)
