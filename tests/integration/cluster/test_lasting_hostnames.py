"""Tasks on other nodes resolve a replica's lasting host name, as they do one that is its ID."""

from __future__ import annotations

import pytest

from tests.support.builders.spec import as_yaml
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net")]


def test_name_leads_to_the_replica_from_another_node_before_and_after_a_release() -> None:
    def a_service(role: str, **keys: object) -> dict[str, object]:
        deploy = {"placement": {"constraints": [f"node.role == {role}"]}, "update_config": {"monitor": "100ms"}}
        return {"image": "any", "command": ["sleep", "900"], "deploy": deploy, "x-stackd": {"executor": "process"}, **keys}

    with cluster_of(2) as cluster:
        cluster.form(1)
        manager = cluster[0]
        file = manager.home / "shop.yaml"
        for version in "12":
            broker = a_service("worker", volumes=["queues:/mnt"], environment={"VERSION": version})
            services = {"broker": broker, "web": a_service("manager")}
            file.write_bytes(as_yaml({"name": "shop", "services": services, "volumes": {"queues": {}}}))
            assert manager.cli("apply", "-f", file).code == 0
            own = manager.cli("exec", "shop_broker", "sh", "-c", "hostname -i; hostname").out.split()
            assert own[1].startswith("shop-broker-1-")
            cluster.eventually(
                lambda own=own: manager.cli("exec", "shop_web", "getent", "hosts", own[1]).out.split() == own,
                "the name resolves",
            )
