"""Tests of the mutual TLS Raft transport over loopback: ordered delivery, one connection per pair, and rejection of bad
peers.
"""

from __future__ import annotations

import dataclasses
import datetime
import logging
import random
import select
import socket
import ssl
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.base.records import encode
from stackd.raft.address import listen
from stackd.raft.credentials import PeerCredentials
from stackd.raft.peers import MAX_MESSAGE_BYTES, Connected, Disconnected, Hello, PeerEvent, Received
from stackd.raft.transport import TlsPeers, TransportLimits
from tests.support.hosts.node import free_port
from tests.support.pki.certificates import Authority, common_name, tls_context

WAIT_SECONDS = 60.0
TEST_LIMITS = TransportLimits(
    handshake_seconds=WAIT_SECONDS, higher_id_delay_seconds=WAIT_SECONDS, first_retry_seconds=0.01, max_retry_seconds=0.05
)
"""Transport limits with fast redials but long handshake and dial-back timeouts.

On a busy machine, a handshake can take over a second, and the default timeouts would cause extra connections.
"""


@dataclass
class Member:
    """A transport endpoint that records its events."""

    name: str
    peers: TlsPeers
    address: str
    events: list[PeerEvent] = field(default_factory=list)
    records: list[logging.LogRecord] = field(default_factory=list)

    def messages(self) -> list[bytes]:
        return [event.message for event in self.events if isinstance(event, Received)]

    def connections(self) -> int:
        return sum(isinstance(event, Connected) for event in self.events)

    def is_connected(self) -> bool:
        changes = [event for event in self.events if not isinstance(event, Received)]
        return bool(changes) and isinstance(changes[-1], Connected)

    def connected(self) -> set[str]:
        """Return the IDs of the currently connected peers."""
        last = {event.peer: event for event in self.events if not isinstance(event, Received)}
        return {peer for peer, event in last.items() if isinstance(event, Connected)}


class Network:
    """A set of transport endpoints on loopback, all polled by the test's thread."""

    def __init__(self, directory: Path, caplog: pytest.LogCaptureFixture) -> None:
        self._caplog = caplog
        self.authority = Authority(directory)
        self.members: list[Member] = []

    def member(
        self,
        name: str,
        *,
        credentials: PeerCredentials | None = None,
        hello: Hello | None = None,
        limits: TransportLimits = TEST_LIMITS,
        port: int = 0,
        fallback_addresses: Sequence[str] = (),
    ) -> Member:
        listener = listen("127.0.0.1", port)
        address = f"127.0.0.1:{listener.getsockname()[1]}"
        hello = hello or Hello(node=name, cluster="cluster1")
        credentials = credentials or self.authority.credentials(name)
        peers = TlsPeers(
            hello, listener, credentials, fallback_addresses=fallback_addresses, limits=limits, rng=random.Random(1)
        )
        self.members.append(Member(name, peers, address))
        return self.members[-1]

    def exchange_addresses(self) -> None:
        """Give every member the addresses of all the others."""
        addresses = {member.name: member.address for member in self.members}
        for member in self.members:
            member.peers.set_peers(addresses)

    def pair(self) -> tuple[Member, Member]:
        """Create two members and wait until they are connected."""
        one, two = self.member("a"), self.member("b")
        self.exchange_addresses()
        self.until(lambda: one.is_connected() and two.is_connected())
        return one, two

    def until(self, condition: Callable[[], bool], seconds: float = WAIT_SECONDS) -> None:
        end = time.monotonic() + seconds
        while not condition():
            assert time.monotonic() < end, [(member.name, member.peers.connection_errors()) for member in self.members]
            self.poll()

    def poll(self) -> None:
        """Poll every member once, and record its events and log records."""
        for member in self.members:
            logged = len(self._caplog.records)
            member.events += member.peers.poll(0.002)
            member.records += self._caplog.records[logged:]

    def last_rejection(self, member: Member) -> str:
        """Return the reason in the last rejected connection that `member` logged, or "" if it has logged none."""
        rejections = [record for record in member.records if record.msg.startswith("rejected a Raft connection")]
        return rejections[-1].getMessage().partition(" reason=")[2] if rejections else ""

    def restart(self, member: Member) -> Member:
        """Close a member and recreate it on the same port, simulating a process restart."""
        member.peers.close()
        self.members.remove(member)
        return self.member(member.name, port=int(member.address.rpartition(":")[2]))


@pytest.fixture
def network(tmp_path: Path, caplog: pytest.LogCaptureFixture) -> Iterator[Network]:
    network = Network(tmp_path, caplog)
    try:
        yield network
    finally:
        for member in network.members:
            member.peers.close()


def test_transport_delivers_messages_once_and_in_order_in_both_directions(network: Network) -> None:
    one, two = network.pair()
    rng = random.Random(1)
    there = [rng.randbytes(rng.choice([0, 1, 50, 70_000, 300_000])) for _ in range(60)]
    back = [b"%d" % number for number in range(2000)]
    for message in there:
        one.peers.send("b", message)
    for message in back:
        two.peers.send("a", message)
    network.until(lambda: len(two.messages()) == len(there) and len(one.messages()) == len(back))
    assert two.messages() == there
    assert one.messages() == back
    assert (one.connections(), two.connections()) == (1, 1)


def test_transport_opens_exactly_one_connection_per_pair_of_members(network: Network) -> None:
    members = [network.member(name) for name in "abcde"]
    network.exchange_addresses()
    network.until(lambda: all(member.connections() == 4 for member in members))
    for member in members:
        for other in members:
            member.peers.send(other.name, member.name.encode())
    network.until(lambda: all(len(member.messages()) == 4 for member in members))
    assert [member.connections() for member in members] == [4] * 5
    hellos = {event.peer: event.hello for event in members[0].events if isinstance(event, Connected)}
    assert hellos == {name: Hello(node=name, cluster="cluster1") for name in "bcde"}


@pytest.mark.parametrize("restarted", [0, 1], ids=["the one that dials", "the one that listens"])
def test_transport_reports_disconnect_before_reconnect_when_a_peer_restarts(network: Network, restarted: int) -> None:
    pair = network.pair()
    stays, goes = pair[1 - restarted], pair[restarted]
    goes.peers.send(stays.name, b"before")
    network.until(lambda: stays.messages() == [b"before"])
    again = network.restart(goes)
    stays.peers.send(goes.name, b"into the void")
    again.peers.set_peers({member.name: member.address for member in network.members})
    network.until(lambda: again.is_connected() and stays.connections() == 2)
    stays.peers.send(goes.name, b"after")
    again.peers.send(stays.name, b"after")
    network.until(lambda: len(stays.messages()) == 2 and len(again.messages()) == 1)
    assert [type(event) for event in stays.events] == [Connected, Received, Disconnected, Connected, Received]
    assert again.messages() == [b"after"]


def test_transport_drops_queued_messages_when_the_connection_is_lost(network: Network) -> None:
    one, two = network.pair()
    for _ in range(40):
        one.peers.send("b", bytes(200_000))
    again = network.restart(two)
    again.peers.set_peers({"a": one.address})
    network.until(lambda: one.connections() == 2 and again.is_connected())
    one.peers.send("b", b"new")
    network.until(lambda: again.messages() == [b"new"])


def test_transport_disconnects_a_removed_peer_but_accepts_its_next_inbound_connection(network: Network) -> None:
    one, two = network.pair()
    two.peers.set_peers({})
    network.until(lambda: one.connections() == 2 and two.connections() == 2)
    assert [type(event) for event in two.events] == [Connected, Disconnected, Connected]
    one.peers.set_peers({})
    network.until(lambda: not one.is_connected() and not two.is_connected())


@pytest.mark.parametrize("knows", [0, 1], ids=["the lower id knows", "the higher id knows"])
def test_transport_connects_when_only_one_side_knows_the_other(network: Network, knows: int) -> None:
    limits = dataclasses.replace(TEST_LIMITS, higher_id_delay_seconds=0.1)
    pair = network.member("a", limits=limits), network.member("b", limits=limits)
    pair[knows].peers.set_peers({pair[1 - knows].name: pair[1 - knows].address})
    network.until(lambda: all(member.is_connected() for member in pair))
    for member, other in (pair, pair[::-1]):
        member.peers.send(other.name, b"hello")
    network.until(lambda: all(member.messages() == [b"hello"] for member in pair))
    pair[1 - knows].peers.set_peers({pair[knows].name: pair[knows].address})
    pair[knows].peers.send(pair[1 - knows].name, b"again")
    network.until(lambda: len(pair[1 - knows].messages()) == 2)
    assert [member.connections() for member in pair] == [1, 1]


def test_raft_transport_finds_peers_that_changed_address_by_trying_other_known_addresses(network: Network) -> None:
    ports = {name: free_port() for name in "abc"}
    addresses = [f"127.0.0.1:{port}" for port in ports.values()]
    members = [network.member(name, port=port, fallback_addresses=addresses) for name, port in ports.items()]
    for member in members:
        member.peers.set_peers({name: f"127.0.0.1:{9 + number}" for number, name in enumerate(ports)})
    network.until(lambda: all(len(member.connected()) == 2 for member in members))
    assert not any(member.peers.connection_errors() for member in members)
    before = {member.name: member.connections() for member in members}
    for member in members:
        member.peers.set_peers({name: f"127.0.0.1:{port}" for name, port in ports.items()})
    network.until(lambda: all(member.connections() >= before[member.name] + 2 for member in members))
    network.until(lambda: all(len(member.connected()) == 2 for member in members))


def test_transport_keeps_one_connection_when_both_peers_dial_at_once(network: Network) -> None:
    eager = dataclasses.replace(TEST_LIMITS, higher_id_delay_seconds=0.0)
    for _ in range(5):
        pair = network.member("a", limits=eager), network.member("b", limits=eager)
        network.exchange_addresses()
        network.until(lambda pair=pair: all(member.is_connected() for member in pair))  # type: ignore[misc]
        end = time.monotonic() + 0.2
        network.until(lambda end=end: time.monotonic() > end)  # type: ignore[misc]
        for member, other in (pair, pair[::-1]):
            member.peers.send(other.name, b"hello")
        network.until(lambda pair=pair: all(member.messages() == [b"hello"] for member in pair))  # type: ignore[misc]
        for member in pair:
            assert member.is_connected()
            assert member.connections() <= 2
            member.peers.close()
        network.members.clear()


def test_updating_the_raft_peer_list_keeps_connections_to_unchanged_peers(network: Network) -> None:
    one, two = network.pair()
    three = network.member("c")
    network.exchange_addresses()
    network.until(lambda: all(member.connections() == 2 for member in network.members))
    assert three.is_connected()
    one.peers.set_peers({"b": two.address})
    one.peers.send("b", b"hello")
    network.until(lambda: two.messages() == [b"hello"] and not any(m.connections() > 2 for m in network.members))
    assert Disconnected("b") not in one.events
    assert Disconnected("c") in one.events


def rejection_errors(network: Network, bad_peer: Member) -> tuple[str, str]:
    """Return the errors reported by a member that dials the bad peer and by a member that the bad peer dials."""
    lower, higher = network.member("a"), network.member("z")
    network.exchange_addresses()
    network.until(lambda: bad_peer.name in lower.peers.connection_errors() and bool(network.last_rejection(higher)))
    assert not any(event.peer == bad_peer.name for member in (lower, higher) for event in member.events)
    return lower.peers.connection_errors()[bad_peer.name], network.last_rejection(higher)


def test_transport_rejects_a_certificate_from_another_ca(network: Network, tmp_path: Path) -> None:
    (tmp_path / "other").mkdir()
    bad_peer = network.member("m", credentials=Authority(tmp_path / "other").credentials("m"))
    dialling, dialled = rejection_errors(network, bad_peer)
    assert "[raft.peer.untrusted]" in dialling
    assert "certificate" in dialled or "alert" in dialled


def test_transport_rejects_an_expired_certificate(network: Network) -> None:
    expired = network.authority.credentials("m", valid=datetime.timedelta(minutes=-1))
    dialling, dialled = rejection_errors(network, network.member("m", credentials=expired))
    assert "expired [raft.peer.untrusted]" in dialling
    assert "expired" in dialled


def test_transport_rejects_the_certificate_of_another_node(network: Network) -> None:
    dialling, dialled = rejection_errors(network, network.member("m", credentials=network.authority.credentials("n")))
    assert "connected to node n at the address of node m [raft.peer.wrong_node]" in dialling
    assert "its certificate is for node n" in dialled


def test_raft_transport_rejects_a_peer_whose_claimed_node_id_differs_from_its_certificate(network: Network) -> None:
    dialling, dialled = rejection_errors(network, network.member("m", hello=Hello(node="q", cluster="cluster1")))
    assert "[raft.peer.wrong_node]" in dialling
    assert "claims to be node q" in dialled


def test_transport_rejects_a_node_of_another_cluster(network: Network) -> None:
    dialling, dialled = rejection_errors(network, network.member("m", hello=Hello(node="m", cluster="cluster2")))
    assert "[raft.peer.other_cluster]" in dialling
    assert "cluster2" in dialled


def test_transport_rejects_another_protocol_version(network: Network) -> None:
    dialling, dialled = rejection_errors(network, network.member("m", hello=Hello(node="m", cluster="cluster1", protocol=2)))
    assert "[raft.peer.protocol]" in dialling
    assert "version 2" in dialled


def test_transport_refuses_a_tls_context_that_does_not_require_certificates(network: Network) -> None:
    lax = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    lax.check_hostname = False
    lax.verify_mode = ssl.CERT_NONE
    credentials = PeerCredentials(client_context=lambda: lax, server_context=lambda: lax, node_id_of=common_name)
    member = network.member("a", credentials=credentials)
    member.peers.set_peers({"b": "127.0.0.1:9"})
    with pytest.raises(ValueError, match="require a certificate"):
        member.peers.poll(0.1)


class RawTlsClient:
    """A raw TLS client with the certificate of node "a", which can send arbitrary bytes."""

    def __init__(self, network: Network, member: Member) -> None:
        authority = network.authority
        certificate, key = authority.issue("a")
        context = tls_context(ssl.PROTOCOL_TLS_CLIENT, authority.certificate, certificate, key)
        host, _, port = member.address.rpartition(":")
        connection = socket.create_connection((host, int(port)), timeout=WAIT_SECONDS)
        done = threading.Event()
        thread = threading.Thread(target=self._poll_until_done, args=(network, done))
        self.tls = context.wrap_socket(connection, do_handshake_on_connect=False)
        thread.start()
        try:
            self.tls.do_handshake()
        finally:
            done.set()
            thread.join()

    @staticmethod
    def _poll_until_done(network: Network, done: threading.Event) -> None:
        while not done.is_set():
            network.poll()

    def frame(self, payload: bytes) -> None:
        self.tls.sendall(len(payload).to_bytes(4) + payload)

    def vanish(self) -> None:
        """Close the socket without sending FIN or RST, simulating a power failure."""
        self.tls.setsockopt(socket.IPPROTO_TCP, TCP_REPAIR, 1)
        self.tls.close()


TCP_REPAIR = 19
"""Socket option from linux/tcp.h. Closing a socket in repair mode sends no packets."""

HELLO = encode(Hello(node="a", cluster="cluster1"))


@pytest.mark.parametrize(
    ("greeting", "why"),
    [
        (b"\xff\xff\xff\xff", "frame of 4294967295 bytes"),
        (b"\x00\x00\x20\x00", "frame of 8192 bytes"),
        (b"\0\0\0\1x", "not a hello"),
    ],
    ids=["huge", "larger than a hello", "not a hello"],
)
def test_raft_transport_rejects_an_oversized_or_invalid_handshake_message(network: Network, greeting: bytes, why: str) -> None:
    member = network.member("b")
    member.peers.set_peers({"a": "127.0.0.1:9"})
    raw = RawTlsClient(network, member)
    raw.tls.sendall(greeting)
    network.until(lambda: why in network.last_rejection(member))
    assert member.events == []
    raw.tls.close()


def test_transport_closes_the_connection_on_an_oversized_frame(network: Network) -> None:
    member = network.member("b")
    member.peers.set_peers({"a": "127.0.0.1:9"})
    raw = RawTlsClient(network, member)
    raw.frame(HELLO)
    raw.frame(b"whole")
    raw.tls.sendall((MAX_MESSAGE_BYTES + 1).to_bytes(4) + b"x")
    network.until(lambda: Disconnected("a") in member.events)
    assert member.messages() in ([b"whole"], [])
    assert "[raft.peer.garbage]" in member.peers.connection_errors()["a"]
    raw.tls.close()


@pytest.mark.needs("root")
def test_transport_detects_a_peer_that_vanished_without_closing_the_connection(network: Network) -> None:
    member = network.member("b")
    member.peers.set_peers({"a": "127.0.0.1:9"})
    raw = RawTlsClient(network, member)
    raw.frame(HELLO)
    network.until(member.is_connected)
    raw.vanish()
    network.until(lambda: not member.is_connected())
    assert member.connections() == 1


def test_transport_delivers_a_message_of_the_maximum_size(network: Network) -> None:
    one, two = network.pair()
    message = random.Random(1).randbytes(MAX_MESSAGE_BYTES)
    one.peers.send("b", message)
    network.until(lambda: two.messages() == [message])


def test_transport_rejects_non_tls_connections_and_logs_the_address_once(
    network: Network, caplog: pytest.LogCaptureFixture
) -> None:
    member = network.member("b")
    host, _, port = member.address.rpartition(":")
    for _ in range(2):
        with socket.create_connection((host, int(port))) as connection:
            connection.sendall(b"GET / HTTP/1.1\r\n\r\n")
            # wait until the member closes it
            network.until(lambda connection=connection: bool(select.select([connection], [], [], 0)[0]))
    assert "invalid TLS data" in network.last_rejection(member)
    assert caplog.text.count("rejected a Raft connection: address=127.0.0.1 ") == 1


def open_idle_connections(member: Member, number: int) -> list[socket.socket]:
    """Open TCP connections to the member that never send anything."""
    host, _, port = member.address.rpartition(":")
    return [socket.create_connection((host, int(port))) for _ in range(number)]


def count_closed(connections: list[socket.socket]) -> int:
    """Return how many of the connections the member has closed."""
    count = 0
    for connection in connections:
        connection.setblocking(False)
        try:
            count += connection.recv(1) == b""
        except ConnectionError:
            count += 1
        except BlockingIOError:
            pass
    return count


def test_transport_limits_and_times_out_idle_unauthenticated_connections(network: Network) -> None:
    patient = network.member("b", limits=TransportLimits(handshake_seconds=10 * WAIT_SECONDS, max_inbound_handshakes=3))
    hurried = network.member("c", limits=TransportLimits(handshake_seconds=0.3))
    many, few = open_idle_connections(patient, 8), open_idle_connections(hurried, 3)
    network.until(lambda: count_closed(many) == 5 and count_closed(few) == 3)
    for connection in (*many, *few):
        connection.close()


def test_transport_disconnects_a_peer_when_its_send_queue_is_full(network: Network) -> None:
    slow = dataclasses.replace(TEST_LIMITS, queued_bytes=1_000_000, first_retry_seconds=30.0, max_retry_seconds=30.0)
    one, two = network.member("a", limits=slow), network.member("b", limits=slow)
    network.exchange_addresses()
    network.until(lambda: one.is_connected() and two.is_connected())
    sent = 0
    while not one.peers.connection_errors():
        one.peers.send("b", bytes(100_000))
        sent += 1
        assert sent < 1000
    assert "[raft.peer.slow]" in one.peers.connection_errors()["b"]
    assert [type(event) for event in one.peers.poll(0.0)] == [Disconnected]
    one.peers.send("b", b"dropped")


def test_unresponsive_or_unresolvable_peers_do_not_block_the_transport(network: Network) -> None:
    one, two = network.member("a", limits=dataclasses.replace(TEST_LIMITS, handshake_seconds=2.0)), network.member("b")
    silent = socket.socket()
    silent.bind(("127.0.0.1", 0))
    silent.listen(0)
    host, port = silent.getsockname()
    waiting = [socket.socket() for _ in range(4)]
    for connection in waiting:  # fill the listen backlog so that further connects hang
        connection.setblocking(False)
        connection.connect_ex((host, port))
    one.peers.set_peers({"b": two.address, "c": f"{host}:{port}", "d": "nobody.invalid:1", "e": "no port"})
    two.peers.set_peers({"a": one.address})
    start = time.monotonic()
    longest = 0.0
    while not one.is_connected() or time.monotonic() - start < 2.5:
        before = time.monotonic()
        one.events += one.peers.poll(0.01)
        longest = max(longest, time.monotonic() - before)
        two.events += two.peers.poll(0.01)
    assert one.connections() == 1
    assert longest < 2.0, "poll blocked on an unresponsive peer"
    network.until(lambda: set(one.peers.connection_errors()) == {"c", "d", "e"})
    for connection in (silent, *waiting):
        connection.close()


def test_transport_resolves_a_peer_host_name(network: Network) -> None:
    one, two = network.member("a"), network.member("b")
    one.peers.set_peers({"b": two.address.replace("127.0.0.1", "localhost")})
    two.peers.set_peers({"a": one.address})
    network.until(lambda: one.is_connected() and two.is_connected())


def test_certificate_rotation_keeps_existing_raft_connections(network: Network) -> None:
    issued = [network.authority.credentials("a")]
    asked = []

    def present() -> ssl.SSLContext:
        asked.append(len(issued))
        return issued[-1].client_context()

    rotating = PeerCredentials(client_context=present, server_context=present, node_id_of=common_name)
    one, two = network.member("a", credentials=rotating), network.member("b")
    network.exchange_addresses()
    network.until(lambda: one.is_connected() and two.is_connected())
    issued.append(network.authority.credentials("a"))
    one.peers.send("b", b"still")
    network.until(lambda: two.messages() == [b"still"])
    assert (one.connections(), asked) == (1, [1])
    again = network.restart(two)
    again.peers.set_peers({"a": one.address})
    network.until(lambda: one.connections() == 2)
    assert asked[-1] == 2


def test_polling_the_raft_transport_blocks_until_another_thread_wakes_it_or_it_times_out(network: Network) -> None:
    member = network.member("a")
    start = time.monotonic()
    assert member.peers.poll(0.05) == []
    assert time.monotonic() - start >= 0.05
    timer = threading.Timer(0.05, member.peers.wake)
    timer.start()
    assert member.peers.poll(None) == []
    timer.join()
    member.peers.wake()
    assert member.peers.poll(None) == []
    member.peers.close()
    member.peers.wake()


def test_sleeping_raft_transport_leaves_incoming_messages_unread_until_it_is_woken_and_polled(network: Network) -> None:
    one, two = network.pair()
    two.peers.send("a", b"later")
    start = time.monotonic()
    while one.peers.idle(0.05) and time.monotonic() - start < 0.05:
        pass  # an earlier wakeup makes the first call return immediately
    assert time.monotonic() - start >= 0.05
    assert list(one.peers.poll(0.0)) == [Received("b", b"later")]
    timer = threading.Timer(0.05, one.peers.wake)
    timer.start()
    assert one.peers.idle(WAIT_SECONDS)
    assert time.monotonic() - start < WAIT_SECONDS
    timer.join()


def test_raft_transport_refuses_to_sleep_during_a_handshake_or_while_a_peer_is_disconnected(network: Network) -> None:
    one, two = network.pair()
    assert one.peers.idle(0.0)
    bad_peer = socket.create_connection(("127.0.0.1", int(one.address.rpartition(":")[2])))
    assert one.peers.idle(WAIT_SECONDS)  # returns when the connection arrives
    one.peers.poll(0.0)
    assert not one.peers.idle(WAIT_SECONDS)
    bad_peer.close()
    network.until(lambda: one.peers.idle(0.0))
    two.peers.close()
    network.members.remove(two)
    network.until(lambda: not one.is_connected())
    assert not one.peers.idle(WAIT_SECONDS)


def test_transport_reports_a_tls_context_error_and_retries(network: Network) -> None:
    def none() -> ssl.SSLContext:
        raise StackdError("security.certificate.missing", "there is no certificate")

    working = network.authority.credentials("a")
    ready: list[bool] = []
    credentials = PeerCredentials(
        client_context=lambda: working.client_context() if ready else none(),
        server_context=working.server_context,
        node_id_of=common_name,
    )
    one, two = network.member("a", credentials=credentials), network.member("b")
    network.exchange_addresses()
    network.until(lambda: "no certificate" in one.peers.connection_errors().get("b", ""))
    ready.append(True)
    network.until(lambda: one.is_connected() and two.is_connected())
    assert one.peers.connection_errors() == {}
