"""ACME scenario, run in its own network namespace: host names get certificates from pebble despite various failures.

The cluster state is simulated in this process; HAProxy, the ACME server and its DNS server are real. Prints the results as
JSON.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import msgspec

from stackd.api.control.cluster_settings import ClusterRequest
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.base.records import pairs
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import Input, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.values import Acme
from stackd.ingress import dns_check
from stackd.ingress.acme import new_key
from stackd.ingress.reconciler import IngressReconciler
from stackd.manager.ingress.acme_orders import AcmeOrders
from stackd.manager.ingress.handlers import updated_acme_settings
from stackd.manager.ingress.key_labels import ACCOUNT
from stackd.manager.ingress.routes import RouteTable
from stackd.security.keys import RootKey
from stackd.spec.stack import Route
from tests.support.builders.engine import TEST_USER, ToyCluster, settings
from tests.support.builders.network import FRONT, a_spec_on
from tests.support.fakes.ingress_namespace import FakeIngressHost
from tests.support.servers.pebble import PebbleServer, pebble_server

NODE, AUTHORITY, NOWHERE = "192.0.2.1", "192.0.2.9", "192.0.2.77"
HOST, REFUSED, BY_TLS, STAR = HOSTS = "app.example.com", "refused.example.com", "tls.example.com", "*.example.com"

KEY_ID, MAC_KEY = "customer-1", "c2VjcmV0LWtleS1vZi10aGUtY3VzdG9tZXItLT8_Pz4-Pg"

HOOK = """#!/bin/sh
cd "$(dirname "$0")"
echo "$1" >> calls
[ -e key ] || { echo "no key for the zone"; exit 1; }
if [ "$1" = present ]; then echo "$2 $3" >> zone; else grep -vF -e "$3" zone > rest; mv rest zone; fi
"""
"""DNS hook that edits the test server's zone file. It fails until a file named `key` exists."""


class AcmeScenario:
    """A one-node cluster with an ingress proxy. The leader fails after `dies_after` more writes to the store."""

    def __init__(self, folder: Path, authority: PebbleServer) -> None:
        self.authority = authority
        self.time = Instant(time.time_ns())
        self.key = RootKey.generate()
        self.cluster = ToyCluster(1, checked=False)
        self.cluster.join(1, address=NODE)
        self.sites = RouteTable(self.cluster.view, self.key.open_blob)
        self.proxy = IngressReconciler(FakeIngressHost(folder))
        self.proxy.open()
        self.address = NODE
        self.dies_after = -1
        self.drops_challenges = False
        """If True, the ingress node never receives the ACME challenge responses."""
        self.account = Acme(
            email="ops@example.com",
            directory=authority.directory,
            sealed_key=self.key.seal_blob(new_key(), ACCOUNT),
            roots=authority.roots.read_bytes(),
        )
        self.set_challenge()
        self.cluster.submit(UpdateNode(id=NodeId("node1"), labels=pairs({ENTRY_LABEL: "on"}), principal=TEST_USER))
        wanted = settings(routes=tuple(Route(host=host, port=80) for host in HOSTS))
        self.cluster.deploy(("web", a_spec_on("shop_front"), wanted), objects={"networks": (FRONT,)})
        self.sync_proxy()

    def set_challenge(self, **settings_changes: str) -> None:
        """Change the cluster's ACME challenge settings."""
        self.cluster.submit(UpdateCluster(acme=msgspec.structs.replace(self.account, **settings_changes), principal=TEST_USER))

    def bind_account(self) -> None:
        """Add the credentials for external account binding, as `stackd cluster update` does."""
        request = ClusterRequest(
            acme_email=self.account.email, acme_directory=self.account.directory, acme_eab_kid=KEY_ID, acme_eab_key=MAC_KEY
        )
        self.account = updated_acme_settings(request, self.account, self.key) or self.account
        self.set_challenge()

    def sync_proxy(self) -> None:
        """Send the current routes and certificates to the ingress proxy, as the dispatcher would."""
        for changes in self.cluster.history:
            self.sites.notice(changes)
        for message in self.sites.messages(NodeId("node1")):
            self.proxy.submit(msgspec.structs.replace(message, answers=()) if self.drops_challenges else message)
        self.proxy.barrier().result(20)

    async def submit(self, given: Input) -> Any:
        if self.dies_after == 0:
            raise Unavailable("manager.no_leader", "the leader is lost")
        self.dies_after -= 1
        reply = self.cluster.submit(given)
        await asyncio.to_thread(self.sync_proxy)
        return reply

    def attempt_order(self, host: str = HOST) -> dict[str, Any]:
        """Make one attempt to obtain a certificate, as a newly elected leader, and return the outcome."""
        view, index = (lambda: self.cluster.view), (lambda: self.cluster.store.index)
        claims = AcmeOrders(view, self.submit, self.key, self, index, index, lambda _host: [self.address], in_dns)
        with contextlib.suppress(Unavailable):
            asyncio.run(claims.advance_order(host))
        self.dies_after = -1
        order, certificate = self.cluster.view.name_orders.get(host), self.cluster.view.certificates.get(host)
        return {
            "certificate": certificate is not None,
            "trouble": order.trouble if order is not None else "",
            "attempts": order.attempts if order is not None else 0,
            "wait": round((order.next_try - self.time) / SECOND) if order is not None and order.next_try else 0,
            "ordered": self.authority.orders,
        }

    def now(self) -> Instant:
        return self.time

    def advance(self, seconds: int) -> None:
        self.time = Instant(self.time + seconds * SECOND)


def in_dns(name: str, text: str) -> bool | None:
    return dns_check.has_txt_record(name, text, [AUTHORITY])


def main(folder: str) -> None:
    os.chdir(folder)
    hook = Path(folder, "hook")
    hook.write_text(HOOK)
    hook.chmod(0o755)
    for address in (f"{NODE}/32", f"{AUTHORITY}/32"):
        subprocess.run(["ip", "address", "add", address, "dev", "lo"], check=True)
    results: dict[str, Any] = {}
    with pebble_server(Path(folder), AUTHORITY, NODE, mac_keys={KEY_ID: MAC_KEY}) as authority:
        scenario = AcmeScenario(Path(folder), authority)
        try:
            results["unbound"] = scenario.attempt_order("unbound.example.com")
            scenario.bind_account()
            scenario.address = NOWHERE
            results["elsewhere"] = scenario.attempt_order()
            scenario.advance(31)
            scenario.address = NODE
            for steps in (1, 2, 3):
                scenario.dies_after = steps
                results[f"died_after_{steps}"] = scenario.attempt_order()
            results["renewed"] = scenario.attempt_order()
            results["https"] = served_certificate()
            scenario.drops_challenges = True
            results["refused"] = scenario.attempt_order(REFUSED)
            scenario.drops_challenges = False
            results["too_early"] = scenario.attempt_order(REFUSED)
            scenario.advance(61)
            results["again"] = scenario.attempt_order(REFUSED)
            scenario.set_challenge(challenge="tls-alpn-01")
            scenario.sync_proxy()
            results["https_while_asked_by_tls"] = served_certificate()
            results["by_tls"] = scenario.attempt_order(BY_TLS)
            scenario.set_challenge(hook=str(hook))
            results["hook_fails"] = scenario.attempt_order(STAR)
            Path("key").touch()
            scenario.advance(301)
            results["by_dns"] = scenario.attempt_order(STAR)
            results["hook"] = Path("calls").read_text().split()
            results["left_in_dns"] = Path("zone").read_text()
            results["star"] = served_certificate("any.example.com")
        finally:
            scenario.proxy.remove()
    print(json.dumps(results))


def served_certificate(host: str = HOST) -> str:
    """Return the issuer and names of the certificate that the ingress proxy serves for `host`."""
    shown = f"echo | openssl s_client -connect {NODE}:443 -servername {host} 2>/dev/null"
    command = f"{shown} | openssl x509 -noout -issuer -ext subjectAltName"
    return subprocess.run(command, shell=True, capture_output=True, text=True, check=False).stdout


if __name__ == "__main__":
    main(sys.argv[1])
