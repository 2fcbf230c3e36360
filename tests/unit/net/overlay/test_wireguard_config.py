"""The endpoints and addresses that the WireGuard device gets for its peers."""

from __future__ import annotations

import pytest

from stackd.net.desired_state import TunnelHost, WireGuardPeer
from stackd.net.kernel.vxlan import VxlanEntries
from stackd.net.overlay.tunnel import through_wireguard
from stackd.net.overlay.wireguard_config import parse_dump, render_peers

NOW = 10_000


def a_peer(endpoint: str, *, key: str = "key", next: str = "") -> WireGuardPeer:
    tunnel = TunnelHost(host="240.83.0.2", address="240.83.0.2", endpoint=endpoint)
    return WireGuardPeer(host=tunnel.host, key=key, next=next, tunnel=tunnel)


def a_dump(endpoint: str, handshake_at: int) -> str:
    return f"private\tpublic\t2378\toff\nkey\t(none)\t{endpoint}\t240.83.0.2/32\t{handshake_at}\t1\t1\t15\n"


def endpoints(text: str) -> list[str]:
    return [line.removeprefix("Endpoint = ") for line in text.splitlines() if line.startswith("Endpoint")]


@pytest.mark.parametrize(
    ("reported", "live", "handshake_at", "expected"),
    [
        pytest.param("192.0.2.1", "192.0.2.1:40000", 0, "192.0.2.1:40000", id="the router has chosen the port"),
        pytest.param("192.0.2.1", "192.0.2.2:40000", NOW - 60, "192.0.2.2:40000", id="the managers lag behind"),
        pytest.param("192.0.2.2", "192.0.2.2:40000", NOW - 60, "192.0.2.2:40000", id="the managers catch up"),
        pytest.param("192.0.2.2", "192.0.2.1:2378", NOW - 60, "192.0.2.2:2378", id="only the managers know of the move"),
        pytest.param("192.0.2.1", "192.0.2.2:40000", NOW - 600, "192.0.2.1:2378", id="the learned endpoint is dead"),
    ],
)
def test_a_peer_keeps_the_endpoint_that_wireguard_has_learned_unless_it_is_outdated(
    reported: str, live: str, handshake_at: int, expected: str
) -> None:
    text = render_peers([a_peer(reported)], [a_peer("192.0.2.1")], parse_dump(a_dump(live, handshake_at)), NOW)
    assert endpoints(text) == [expected]


def test_a_peer_behind_nat_keeps_its_endpoint_through_a_key_rotation() -> None:
    live = parse_dump(a_dump("192.0.2.1:40000", NOW))
    assert endpoints(render_peers([a_peer("192.0.2.1", next="new")], [], live, NOW)) == ["192.0.2.1:40000"] * 2
    assert endpoints(render_peers([a_peer("192.0.2.1", key="new")], [], live, NOW)) == ["192.0.2.1:40000"]


def test_a_peer_of_an_encrypted_network_alone_has_an_address_that_is_derived_from_its_host() -> None:
    text = render_peers([WireGuardPeer(host="192.0.2.2", key="key")], [], {}, NOW)
    assert "Endpoint = 192.0.2.2:2378\nAllowedIPs = fd53:7461:636b:6400::c000:202\nPersistentKeepalive = 0\n" in text


def test_a_host_without_a_tunnel_address_gets_no_forwarding_entry() -> None:
    entries = VxlanEntries({b"a": "192.0.2.1", b"b": "192.0.2.2"})
    assert through_wireguard(entries, {"192.0.2.1": "240.83.0.1"}).hosts == {b"a": "240.83.0.1"}
