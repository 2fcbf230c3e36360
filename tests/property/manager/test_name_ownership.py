"""Pairs of stacks compete for names on shared networks. A third stack resolves them, with its daemon up and down."""

from __future__ import annotations

import random
from socket import inet_ntoa

import pytest

from stackd.api.control.networks import CREATE_NETWORK, NetworkRequest
from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import DAY
from stackd.engine.admit.inputs import PutUser, RaiseLevel
from stackd.engine.state.store import Changes
from stackd.engine.state.values import SYSTEM, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.networks.node_updates import NetworkDirectory, NodeNetworkUpdates
from stackd.net.dns.fallback import FallbackDnsServer
from stackd.net.dns.message import wire_name
from stackd.net.dns.table import NodeDnsTables, TaskDnsView
from stackd.net.dns.table_files import DnsTableFiles
from stackd.spec.stack import NetworkSpec
from tests.support.builders.live_manager import ANN, NODE, play
from tests.support.builders.spec import as_yaml, load

NETWORKS = ["east", "west"]
FULL = ["bank_api", "tasks.bank_api", "bank_api.east"]
SHORT = ["api", "tasks.api", "api.east", "ledger"]
ABSENT = ["bank_worker", "bank.example.com"]
"""Names without a service. Admission keeps a limited user from adding such host names."""


def deployment(stack, service, network, aliases, preview_ns=0, **keys):
    services = {service: {"image": "app:1", "networks": {network: {"aliases": aliases}}, **keys}}
    spec = load(as_yaml({"services": services, "networks": {network: {"external": True}}}), name=stack).spec
    return ApplyRequest(stacks=(spec,), files=(f"{stack}.yaml",), preview_ns=preview_ns)


def resolver(update, folder, rng):
    """Return a function that gives the stacks to which a name leads, by either DNS server."""
    tables, files, networks = NodeDnsTables(), DnsTableFiles(folder), rng.sample(update.networks, len(update.networks))
    tables.apply(update)
    owners = {one.v4: service.stack for net in networks for service in net.services for one in (service, *service.members)}
    for network in networks:
        files.save(network.id, tables.table(network.id))

    def resolve(stack, name):
        entries = TaskDnsView(stack, tuple(tables.table(one.id) for one in networks)).find(wire_name(name))
        (folder / "task").write_text("\n".join([f".{stack}", *(str(files.path(one.id)) for one in networks)]))
        saved = FallbackDnsServer(None, str(folder / "task"), None, ())._find(name) or []
        live = {owners[inet_ntoa(target.v4)] for entry in entries for target in entry.targets}
        assert {owners[address] for address in saved} == live, name
        return live

    return resolve


@pytest.mark.parametrize("seed", range(10))
@pytest.mark.parametrize("rival", ["admin", "limited", "preview"])
def test_no_name_leads_to_the_wrong_owner(rival: str, seed: int, tmp_path) -> None:
    rng = random.Random(f"{rival}{seed}")
    aliases = [rng.choice([name, name.upper()]) for name in rng.sample(FULL + SHORT + ABSENT, 6)]
    limited = ["rival"] * (rival == "limited") + ["bank"] * (rng.random() < 0.4)
    service, hostname = rng.choice(["api", "bank_api", "web"]), rng.choice(["api", "ledger", "api.east"])
    requests = [
        deployment("bank", "api", "east", ["ledger"]),
        deployment("rival", service, rng.choice(NETWORKS), [*aliases, "unique"], DAY * (rival == "preview"), hostname=hostname),
    ]

    async def story(manager) -> None:
        await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        for name in NETWORKS:
            await manager.calls.call(CREATE_NETWORK, NetworkRequest(spec=NetworkSpec(name=name)), ANN)
        for request in rng.sample(requests, 2):
            await manager.calls.call(APPLY, request, ANN)
        await manager.settle()
        directory = NetworkDirectory(manager.view)
        for name in limited:
            await manager.submit(PutUser(name=name, role=UserRole.DEPLOYER, principal=SYSTEM, limit=StackLimit(stacks=(name,))))
        directory.notice(Changes(index=0, now=0, puts=tuple(manager.view.users.values()), deletes=()))
        resolve = resolver(NodeNetworkUpdates(manager.view, NODE, directory).complete(), tmp_path, rng)

        assert all(resolve("front", name) == {"bank"} for name in FULL)
        assert all(resolve("bank", name) == {"bank"} for name in FULL + SHORT)
        assert all(resolve("rival", name.lower()) == {"rival"} for name in aliases)
        assert resolve("front", "unique") == resolve("front", f"rival_{service}") == {"rival"}
        if rival != "admin":
            assert not any("rival" in resolve("front", name) for name in SHORT + ABSENT * (rival == "preview"))
            assert len(limited) == 2 or all(resolve("front", name) == {"bank"} for name in SHORT)

    play(story)
