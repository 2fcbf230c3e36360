"""The checks of `stackd doctor` for the host's firewall and for the paths between nodes. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from stackd.api.views import NETWORK_PROBLEM, NodeView, ProblemView
from stackd.daemon.doctor.facts import HostFacts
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
    if paths and not any(one.code == "net.path.blocked" for one in problems):
        yield Finding(name="probes", level=Level.OK, message=f"packets arrive through {', '.join(paths)}")
    if unprobed := [one.hostname for one in nodes if not one.probed]:
        more = f" and {len(unprobed) - MAX_NODES_SHOWN} more" if len(unprobed) > MAX_NODES_SHOWN else ""
        yield Finding(
            name="probes",
            level=Level.WARNING,
            message=f"not probed: {', '.join(unprobed[:MAX_NODES_SHOWN])}{more}. Probes need two ready nodes with this version "
            "of stackd and with overlay networks, and up to 20 s after a start",
        )
