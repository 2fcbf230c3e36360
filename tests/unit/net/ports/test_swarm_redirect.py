"""nftables rules that redirect a port that Docker Swarm holds."""

from __future__ import annotations

from stackd.net.ports.rules import HostPort
from stackd.net.ports.swarm_redirect import PortRedirect, table


def test_swarm_redirect_rules_send_new_connections_to_another_port_before_dockers_rules() -> None:
    text = table(
        "moves",
        [
            PortRedirect(HostPort("tcp", 80), 40001),
            PortRedirect(HostPort("udp", 53, "0.0.0.0"), 40002),
            PortRedirect(HostPort("tcp", 443, "192.0.2.1"), 40003),
        ],
    )
    assert text.startswith("table inet moves {")
    for chain in ("prerouting priority dstnat - 4\n", "output priority -104\n"):
        rules = text.partition(chain)[2].partition("}")[0].split("\n")
        assert [rule.strip() for rule in rules if rule.strip()] == [
            "fib daddr type local tcp dport 80 redirect to :40001",
            "meta nfproto ipv4 fib daddr type local udp dport 53 redirect to :40002",
            "ip daddr 192.0.2.1 tcp dport 443 dnat ip to 192.0.2.1:40003",
        ]
