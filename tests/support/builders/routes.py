"""A toy cluster with an ingress node, for tests of routes, their rules and their labels."""

from __future__ import annotations

from collections.abc import Mapping

import msgspec

from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE
from stackd.api.agent.networks import INGRESS_FEATURE
from stackd.base.ids import BlobDigest, NodeId
from stackd.base.records import encode, pairs
from stackd.engine.admit.inputs import IngressChanges, RegisterNode, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL, Blob, Row, Secret
from stackd.engine.state.store import Transaction
from stackd.ingress.desired_state import NO_INGRESS, IngressRoute, merge_ingress_update
from stackd.manager.core.faults import FaultLog
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.ingress.routes import RouteTable
from stackd.manager.views.routes.ingress import name_problems, route_warnings
from stackd.spec.stack import Route, ServiceSettings
from tests.support.builders.engine import TEST_USER, ToyCluster, a_description, settings
from tests.support.builders.manager import NOW, unseal
from tests.support.builders.network import FRONT, a_spec_on

NODE = NodeId("node1")


def labelled(labels: str | Mapping[str, str], **fields: object) -> ServiceSettings:
    """Return settings with labels, given as `NAME=VALUE` lines in which `~` stands for `traefik.http.`."""
    if isinstance(labels, str):
        lines = (line.strip().replace("~", "traefik.http.", 1).partition("=") for line in labels.strip().splitlines())
        labels = {name: value for name, _, value in lines}
    return settings(1, labels=pairs(labels), **fields)


def routed(*routes: Route) -> ServiceSettings:
    return settings(1, routes=routes)


class RoutedCluster:
    """A cluster whose only node runs the ingress proxy, and the routes that this node has received."""

    def __init__(self) -> None:
        self.cluster = ToyCluster(1)
        self.view, described = self.cluster.view, a_description(1)
        features = (CLUSTER_NETWORKS_FEATURE, OVERLAY_FEATURE, INGRESS_FEATURE)
        described = msgspec.structs.replace(described, features=(*described.features, *features))
        self.cluster.submit(RegisterNode(id=NODE, description=described, address="192.0.2.1"))
        self.cluster.submit(UpdateNode(id=NODE, labels=pairs({ENTRY_LABEL: "on"}), principal=TEST_USER))
        self.now, self.faults = NOW, FaultLog()
        self.activity = IngressActivity(lambda: self.now)
        self.table = RouteTable(self.view, unseal, self.faults, self.activity)
        self._seen, self._known = len(self.cluster.history), NO_INGRESS

    def deploy(self, **services: ServiceSettings) -> dict[str, IngressRoute]:
        """Deploy the stack `shop`, let its tasks start, and return the node's routes."""
        wanted = [(name, a_spec_on("shop_front"), one) for name, one in services.items()]
        self.cluster.deploy(*wanted, objects={"networks": (FRONT,)})
        self.cluster.settle()
        return self.routes()

    def set_default_rule(self, rule: str):
        return self.cluster.submit(UpdateCluster(principal=TEST_USER, ingress=IngressChanges(default_rule=rule)))

    def put(self, *rows: Row) -> None:
        """Write rows directly to the store, and record the change for the route table."""
        store = self.cluster.store
        self.cluster.history.append(store.apply(store.index + 1, encode(Transaction(now=self.cluster.now, puts=rows))))

    def put_secret(self, name: str, data: bytes) -> None:
        blob = Blob(digest=BlobDigest(data.hex() or "empty"), data=data[::-1], sealed=True)
        self.put(blob, Secret(name=name, id=name, digest=blob.digest, created_at=NOW, updated_at=NOW))

    def routes(self) -> dict[str, IngressRoute]:
        """Send the node all changes, check that it then has what a new leader would send, and return its routes by name."""
        changed = {key for changes in self.cluster.history[self._seen :] for key in self.table.notice(changes)}
        self._seen, complete = len(self.cluster.history), NO_INGRESS
        for message in self.table.messages(NODE, changed):
            self._known = merge_ingress_update(self._known, message)
        for message in RouteTable(self.view, unseal, FaultLog()).messages(NODE):
            complete = merge_ingress_update(complete, message)
        assert self._known.sites == complete.sites
        return {site.name: site for site in complete.sites if (site.status, site.path) != (404, "/")}

    def warnings(self) -> str:
        return "\n".join(f"{one.message} ({one.hint})" for one in route_warnings(self.view, "shop"))

    def problems(self) -> list[str]:
        return [f"{one.what}: {one.why}" for one in name_problems(self.view, self.activity, self.now)]
