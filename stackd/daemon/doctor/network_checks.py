"""The checks of `stackd doctor` for the host's firewall and for the paths between nodes. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from stackd.api.views import NETWORK_PROBLEM, NodeView, ProblemView
from stackd.daemon.doctor.facts import HostFacts, PortMode
from stackd.daemon.doctor.finding import Finding, Level
from stackd.net.constants import WIREGUARD_PORT
from stackd.net.firewall.commands import FIREWALLD, UFW, open_port
from stackd.net.probes.paths import PATH_NAMES

MAX_NODES_SHOWN = 5


def check_firewall(facts: HostFacts) -> Finding:
    """Report the host's active firewall, the ports to open in it, and that it doesn't protect published ports."""
    if facts.firewall is None:
        return Finding(name="firewall", level=Level.OK, message="not checked: reading the rules requires root")
    if not facts.firewall.name:
        return Finding(name="firewall", level=Level.OK, message="none is active on this host")
    tcp_ports = f"{facts.manager_port}-{facts.manager_port + 2}"
    is_range = facts.vxlan_port + 1 == WIREGUARD_PORT
    udp_ports = [f"{facts.vxlan_port}-{WIREGUARD_PORT}"] if is_range else [str(facts.vxlan_port), str(WIREGUARD_PORT)]
    commands = [open_port(facts.firewall, "NODE", ports, "udp") for ports in udp_ports]
    commands.append(open_port(facts.firewall, "NODE", tcp_ports, "tcp"))
    name = facts.firewall.name if facts.firewall.name in (UFW, FIREWALLD) else f"a firewall of {facts.firewall.name} rules"
    return Finding(
        name="firewall",
        level=Level.WARNING,
        message=f"{name} is active, but published ports bypass it. A cluster needs {facts.vxlan_port}/udp, "
        f"{WIREGUARD_PORT}/udp and {tcp_ports}/tcp open between nodes, and 80/tcp and 443/tcp on entry nodes",
        remedy=f"for the address of each other node, run `{'` and `'.join(commands)}`; to restrict published ports, see "
        "docs/operations/firewalls.md",
        matters=True,
    )


def check_ipv6(facts: HostFacts) -> Iterator[Finding]:
    """Report what doesn't work over IPv6, if the host has it. Without IPv4 beside it, that is a warning."""
    has_own_network = facts.uses_docker or facts.port_mode is not PortMode.DIRECT
    if not facts.has_ipv6 or not has_own_network:
        return
    ports = "a published port answers them only if it names an IPv6 address, as in [::]:8080:80, and only on its tasks' nodes"
    if facts.uses_docker or facts.port_mode is PortMode.RELAY:
        ports = "a published port answers them only on its tasks' nodes"
    clients = f"routes serve IPv6 clients; {ports}, because the routing mesh carries only IPv4"
    if facts.has_ipv4:
        yield Finding(name="IPv6", level=Level.OK, message=f"{clients}. Tasks connect to other hosts over IPv4 only")
        return
    yield Finding(
        name="IPv6",
        level=Level.WARNING,
        message=f"this host reaches the internet only over IPv6, which tasks cannot use, so they have no internet; {clients}",
        remedy="give the host IPv4, or run a task that needs the internet with `network_mode: host`; see "
        "docs/reference/limits.md#ipv6",
        matters=True,
    )


def check_node_addresses(nodes: Sequence[NodeView]) -> Iterator[Finding]:
    """Report the nodes of a cluster that are outside the routing mesh because their address is an IPv6 one."""
    names = [node.hostname for node in nodes if ":" in (node.traffic_address or node.address)]
    if len(nodes) < 2 or not names:
        return
    message = (
        f"{_some_of(names)} joined over IPv6, which the routing mesh does not carry: their published ports lead only to their "
        "own tasks, and other nodes do not forward to them"
    )
    if len(names) < len(nodes):
        message += ". Overlay networks do not connect them to the nodes with IPv4 addresses"
    remedy = "serve HTTP through routes, or join the nodes with an IPv4 address as --advertise-addr"
    yield Finding(name="IPv6 nodes", level=Level.WARNING, message=message, remedy=remedy)


def check_problems(problems: Sequence[ProblemView], known: Collection[str] = ()) -> Iterator[Finding]:
    """Yield a finding for each network problem that the daemon reports, unless its cause is part of a `known` message."""
    for one in problems:
        if one.kind == NETWORK_PROBLEM and not any(one.why in message for message in known):
            yield Finding(name="nodes", level=Level.WARNING, message=f"{one.what}: {one.why}", remedy=one.next)


def check_probes(nodes: Sequence[NodeView], problems: Sequence[ProblemView]) -> Iterator[Finding]:
    """Report between how many nodes probes arrive, and which nodes aren't probed. Blocked paths are findings of their own."""
    if len(nodes) < 2:
        return
    probed = {name: sum(path in one.probed for one in nodes) for path, name in PATH_NAMES.items()}
    paths = [f"{name} ({count} nodes)" for name, count in probed.items() if count > 1]
    if paths and not any(one.code in ("net.path.blocked", "net.path.narrow") for one in problems):
        yield Finding(name="probes", level=Level.OK, message=f"packets arrive through {', '.join(paths)}")
    if unprobed := [one.hostname for one in nodes if not one.probed]:
        yield Finding(
            name="probes",
            level=Level.WARNING,
            message=f"not probed: {_some_of(unprobed)}. Probes need two ready nodes with this version "
            "of stackd and with overlay networks, and up to 20 s after a start",
        )


def _some_of(names: Sequence[str]) -> str:
    more = f" and {len(names) - MAX_NODES_SHOWN} more" if len(names) > MAX_NODES_SHOWN else ""
    return f"{', '.join(names[:MAX_NODES_SHOWN])}{more}"
