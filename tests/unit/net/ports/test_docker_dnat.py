"""nftables rules that forward remote clients to Docker containers."""

from __future__ import annotations

from stackd.net.ports.docker_dnat import DnatTarget, table
from stackd.net.ports.rules import HostPort


def test_docker_dnat_forwards_a_port_to_containers_except_from_their_own_subnet() -> None:
    forwards = [DnatTarget(HostPort("tcp", 8080), f"172.17.0.{number}", 80, "172.17.0.0/16") for number in (2, 3)]
    text = table("stackd-docker-1", forwards)
    assert text.startswith("table ip stackd-docker-1 {\n")
    assert text.endswith(
        "flush chain ip stackd-docker-1 tcp_8080\n"
        "add rule ip stackd-docker-1 tcp_8080 ip saddr 172.17.0.0/16 accept\n"
        "add rule ip stackd-docker-1 tcp_8080 meta l4proto tcp dnat ip to numgen random mod 2 map "
        "{ 0 : 172.17.0.2 . 80, 1 : 172.17.0.3 . 80 }\n"
        "add rule ip stackd-docker-1 tcp_8080 meta l4proto tcp dnat ip to 172.17.0.2:80\n"
        "add element ip stackd-docker-1 published { tcp . 8080 : goto tcp_8080 }\n"
    )
    assert "hook output" not in text
