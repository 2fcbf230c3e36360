"""DNS records that follow real entry nodes, on a real name server."""

import json
import signal
import time
from contextlib import contextmanager

import dns.message
import dns.query
import dns.tsigkeyring
import dns.update
import pytest

from stackd.ingress.address_records import AddressEdit, RecordError, edit_addresses, read_addresses
from stackd.ingress.dynamic_updates import DynamicZone
from tests.integration.cluster.ingress_support import deploy, run_cli
from tests.integration.ingress.dns_provider_support import KEY, SERVER, WRONG_KEY, knot
from tests.manual.pages import Page
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.hosts.node import poll_until

pytestmark = pytest.mark.needs("root", "net", "knot")

NAME = "shop.example.com"
FOREIGN = "198.51.100.1"
KEYRING = dns.tsigkeyring.from_text({"acme": ("hmac-sha256", KEY)})
TTL_SECONDS = 4

RECIPE = Page("guides/ingress-and-https.md")["With DNS records"]
STACK = """
services:
  web:
    image: app
    deploy: {replicas: 0}
    x-stackd: {route: [{host: shop.example.com, redirect: "https://example.org", tls: off}]}
"""


class NameServer:
    """Knot on a host of its own, as its admin and a resolver use it."""

    def __init__(self, host):
        self.host = host

    def _ask(self, message):
        return self.host.call(lambda: dns.query.tcp(message, SERVER, timeout=5))

    def is_up(self):
        try:
            return bool(self._ask(dns.message.make_query("example.com", "SOA")).answer)
        except OSError:
            return False

    def add(self, name, kind, value):
        update = dns.update.UpdateMessage("example.com", keyring=KEYRING)
        update.add(f"{name}.", TTL_SECONDS, kind, value)
        assert self._ask(update).rcode() == 0

    def addresses(self):
        answers = (self._ask(dns.message.make_query(NAME, kind)).answer for kind in ("A", "AAAA"))
        return {record.address for answer in answers for records in answer for record in records}

    def serial(self):
        return self._ask(dns.message.make_query("example.com", "SOA")).answer[0][0].serial


@contextmanager
def name_server(host, folder):
    with knot(host, folder, host.address):
        server = NameServer(host)
        poll_until(server.is_up, "the zone is served", 30, str)
        yield server


def test_dynamic_updates_tell_records_from_wildcards_aliases_and_refusals(tmp_path):
    def call(action, name, *edit, zone="example.com"):
        return host.call(lambda: action(DynamicZone(zone, SERVER, KEYRING, 60), name, 60, *edit))

    with network_of_hosts(1) as network, name_server(host := network.hosts[0], tmp_path) as server:
        server.add("*.example.com", "A", FOREIGN)
        server.add("www.example.com", "CNAME", f"{NAME}.")
        assert call(read_addresses, NAME).addresses == ()
        both = ("2001:db8::1", "203.0.113.1")
        assert call(edit_addresses, NAME, AddressEdit(expected=(), add=both)) == (both, 60)
        assert call(edit_addresses, "example.com", AddressEdit(expected=(), add=both)) == (both, 60)
        edit = AddressEdit(expected=(FOREIGN,), add=both[1:])
        assert call(edit_addresses, "*.example.com", edit).addresses == (FOREIGN, both[1])
        with pytest.raises(RecordError, match=f"is an alias of {NAME}"):
            call(read_addresses, "www.example.com")
        with pytest.raises(RecordError, match=r"the zone example\.org"):
            call(read_addresses, "shop.example.org", zone="example.org")


class Site:
    """Three managers that are entry nodes. The first also has an IPv6 address, and the name has an address of its own."""

    def __init__(self, cluster, server):
        self.cluster = cluster
        self.server = server

    def start(self):
        self.cluster.form(3)
        first = self.cluster[0]
        self.server.add(NAME, "A", FOREIGN)
        self.server.add(NAME, "A", first.host_of.address)
        for node in self.cluster.nodes:
            run_cli(first, "node", "update", "--entry", "on", node.name)
        deploy(first, STACK)
        assert "--acme-dns PROVIDER" in first.cli("cluster", "update", "--entry-dns-add", NAME).err
        self.store_key("create", KEY)
        directory = "--acme-directory", "https://127.0.0.1:1/directory"  # the route needs no certificate
        run_cli(first, "cluster", "update", "--acme-email", "a@example.com", *directory, "--acme-dns", "ddns")
        for command, _ in RECIPE.commands():
            command = command.replace("shop.example.org", NAME)
            for example, node in zip(("203.0.113.7", "203.0.113.8", "203.0.113.9"), self.cluster.nodes, strict=True):
                command = command.replace(example, node.host_of.address)
            run_cli(first, *command.split()[1:])
        self.until(self.cluster.nodes, "all nodes are added")
        self.cluster.eventually(lambda: not any(node.dns_wait for node in first.nodes().values()), "that is stored")

    def store_key(self, verb, key):
        node = self.cluster.leader()
        options = f"ddns_server={self.server.host.address}\nauth_token=hmac-sha256:acme:{key}\n"
        options += f"zone=example.com\nttl={TTL_SECONDS}\n"
        run_cli(node, "secret", verb, "acme-dns", str(node.write("options", options)))

    def until(self, nodes, what, since=None):
        since = since or time.monotonic()
        wanted = {FOREIGN, *(node.host_of.address for node in nodes), *["2001:db8::7"] * (self.cluster[0] in nodes)}
        self.cluster.eventually(lambda: self.server.addresses() == wanted, what, 150)
        print(f"{what}: {time.monotonic() - since:.1f} s")

    def hints(self):
        return [problem.next for problem in self.cluster.leader().status().problems if problem.kind == "dns"]

    def without(self, *gone):
        return [node for node in self.cluster.nodes if node not in gone]

    def kill(self, node):
        began = time.monotonic()
        self.cluster.network.disconnect(node.host_of)
        node.power_off()
        return began

    def serves(self, node):
        curl = "curl", "-s", "--noproxy", "*", "--max-time", "5", "-w", "%{redirect_url}", "-H", f"Host: {NAME}"
        return "https://example.org" in self.server.host.run(*curl, f"http://{node.host_of.address}")

    @contextmanager
    def unchanged(self):
        serial = self.server.serial()
        yield
        assert self.server.serial() == serial


@pytest.fixture
def site(tmp_path):
    with cluster_of(3) as cluster, name_server(cluster.network.add_host(3), tmp_path) as server:
        site = Site(cluster, server)
        site.start()
        yield site


def on_daemons(test):
    return pytest.mark.long(pytest.mark.timeout(600)(pytest.mark.needs("haproxy")(test)))


@on_daemons
def test_restart_withdraws_nothing_and_a_dead_node_is_withdrawn_until_it_has_returned(site):
    leader = site.cluster.leader()
    with site.unchanged():
        leader.stop()
        leader.start()
        site.cluster.until_ready(3)
        leader = site.cluster.leader()
        victim = site.without(leader)[0]
        victim.kill()
        site.cluster.eventually(lambda: leader.nodes()[victim.name].state == "down", "the node is down")
        time.sleep(12)  # a dead host would be withdrawn by now
        assert site.serves(victim)
        victim.start()
        site.cluster.until_ready(3)
    site.until(site.without(victim), "a dead follower is withdrawn", site.kill(victim))
    site.cluster.eventually(lambda: "the node is down" in leader.cli("status").out, "status explains the record")
    site.cluster.network.reconnect(victim.host_of)
    victim.start()
    site.until(site.cluster.nodes, "it is added again")
    assert site.serves(victim)


@on_daemons
def test_next_leader_withdraws_the_dead_one_and_removes_only_its_own_values(site):
    former = site.cluster.leader()
    site.until(site.without(former), "a dead leader is withdrawn", site.kill(former))
    leader = site.cluster.leader()
    (other,) = site.without(former, leader)
    run_cli(leader, "node", "demote", former.name)
    run_cli(leader, "node", "demote", other.name)
    run_cli(leader, "node", "rm", "--force", other.name)
    site.until([leader], "a removed node is withdrawn")
    (shown,) = json.loads(leader.cli("status", "-o", "json").out)["entry_dns"]
    assert (shown["name"], shown["other_addresses"], shown["ttl_seconds"]) == (NAME, [FOREIGN], TTL_SECONDS)
    run_cli(leader, "cluster", "update", "--entry-dns-rm", NAME)
    site.until([], "the name is cleaned up")
    site.cluster.eventually(lambda: not leader.status().entry_dns, "the name is forgotten")
    kinds = [event.kind for event in leader.events() if event.subject == NAME]
    assert kinds == ["dns.adopted", *["dns.added"] * 3, *["dns.removed"] * 4]


@on_daemons
def test_drain_withdraws_a_node_that_goes_on_serving_and_warns_if_the_provider_fails(site):
    leader = site.cluster.leader()
    node = site.without(leader)[0]

    def drain():
        began = time.monotonic()
        done = leader.cli("node", "update", "--availability", "drain", node.name, seconds=120)
        print(f"drain: {time.monotonic() - began:.1f} s\n{done.err}")
        assert done.code == 0, done.err
        return done.err, time.monotonic() - began

    output, seconds = drain()
    assert (node.host_of.address in site.server.addresses(), "warning" in output, site.serves(node)) == (False, False, True)
    assert seconds > TTL_SECONDS
    run_cli(leader, "node", "update", "--availability", "active", node.name)
    site.until(site.cluster.nodes, "an active node is added")
    site.cluster.eventually(lambda: not leader.nodes()[node.name].dns_wait, "the addition is stored")

    site.store_key("update", WRONG_KEY)
    assert f"warning: {NAME} may still point at {node.name}: DNS provider ddns failed" in drain()[0]
    assert f"the DNS records of {NAME} can't be updated" in leader.cli("status").out
    assert "`stackd secret update acme-dns FILE`" in site.hints()[0]
    site.store_key("update", KEY)
    site.until(site.without(node), "the provider works again")
    site.cluster.eventually(lambda: not site.hints(), "the problem ends")

    for other in site.cluster.nodes:
        run_cli(leader, "node", "update", "--public-address", "off", other.name)
    site.until([], "addresses that are no longer listed are removed")
    command = site.hints()[0].split("`")[1].replace("ADDRESS", leader.host_of.address).replace("NODE", leader.name)
    run_cli(leader, *command.split()[1:])
    site.cluster.eventually(lambda: site.server.addresses() == {FOREIGN, leader.host_of.address}, "the hint works")
    assert site.hints() == []


@on_daemons
def test_leader_without_a_quorum_edits_nothing_although_it_reaches_the_name_server(site):
    leader = site.cluster.leader()
    with site.unchanged():
        for node in site.without(leader):
            node.signal(signal.SIGSTOP)
            site.cluster.network.disconnect(node.host_of)
        time.sleep(45)  # twice as long as a withdrawal takes
        site.cluster.network.heal()
        for node in site.without(leader):
            node.resume()
        site.cluster.until_ready(3)
        time.sleep(10)
