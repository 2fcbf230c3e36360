"""The network problems that a node finds itself. Workers use this module too, so it imports no other manager code."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from stackd.api.views import ACT, KNOW, NETWORK_PROBLEM, ProblemView
from stackd.api.views.problems import CLEAR_TEXT
from stackd.engine.state.nodes.addresses import is_public, reported_addresses
from stackd.engine.state.values import NarrowSender, NodeDescription, NodeWarning
from stackd.net.firewall.commands import Firewall
from stackd.net.overlay.path_mtu import SIZES
from stackd.net.probes.advice import carrier_of, how_to_cross_nat, how_to_open, port_of
from stackd.net.probes.paths import OVERLAY

MAX_SENDERS_SHOWN = 3
"""Number of silent senders up to which each gets a problem of its own."""


def local_problems(description: NodeDescription) -> Iterator[ProblemView]:
    """Yield the network problems that a node knows of without a manager. The node can't tell whether a firewall blocks another
    node's traffic or that node is down.
    """
    name, firewall = description.hostname, Firewall(description.firewall, description.firewall_chain)
    yield from (warning_problem(name, warning) for warning in description.warnings)
    silent = (host for report in description.paths if report.path == OVERLAY for host in report.silent)
    carrier = carrier_of(OVERLAY, description)
    for host in islice(silent, MAX_SENDERS_SHOWN):
        why = "a firewall blocks the traffic, or the other node is down"
        advice = how_to_open(carrier, firewall, host)
        if carrier == OVERLAY and _needs_nat(description, host):
            why = f"{name} is behind NAT, and its router doesn't forward the port, or the other node is down"
            advice = how_to_cross_nat(name, firewall, host)
        yield ProblemView(
            level=KNOW,
            kind=NETWORK_PROBLEM,
            code="net.path.blocked",
            subject=name,
            what=f"{name} receives nothing from {host} on {port_of(carrier)}/udp",
            why=why,
            next=f"if the other node is up, {advice}",
        )
    narrow = [sender for report in description.paths for sender in report.narrow]
    if worst := min(narrow, key=lambda sender: sender.passing_bytes, default=None):
        yield narrow_path_problem(name, worst.host, worst)


def _needs_nat(description: NodeDescription, other: str) -> bool:
    """Return True if a node has only private addresses of the IP version of another node's public one."""
    reported = reported_addresses(description.features) or ()
    own = [address for address in reported if (":" in address) == (":" in other)]
    return bool(own) and is_public(other) and not any(map(is_public, own))


def narrow_path_problem(receiver: str, sender: str, sizes: NarrowSender, other_pairs: int = 0) -> ProblemView:
    """Return the problem of a path that loses large packets. `other_pairs` counts the further pairs of nodes with one."""
    others = f", and on {other_pairs} more of the paths between nodes" if other_pairs else ""
    why = f"probes for an MTU of {sizes.sent_bytes} bytes do not arrive, and the largest that do are for {sizes.passing_bytes}"
    hint = f"on a manager, run `stackd cluster update --path-mtu {sizes.passing_bytes}`"
    if not sizes.passing_bytes:
        why = f"the path's MTU is below {min(SIZES)} bytes, the least that stackd can use"
        hint = "check the routers, VPNs and firewalls between the hosts for a limit on the size of UDP packets"
    return ProblemView(
        level=ACT,
        kind=NETWORK_PROBLEM,
        code="net.path.narrow",
        subject=receiver,
        what=f"large packets are lost from {sender} to {receiver}{others}",
        why=why,
        next=hint,
        effect="small responses arrive between these nodes, and large ones hang",
    )


def warning_problem(node: str, warning: NodeWarning) -> ProblemView:
    return ProblemView(
        level=ACT if warning.is_outage else KNOW,
        kind=NETWORK_PROBLEM,
        code=warning.code,
        subject=node,
        what=f"node {node}: {warning.effect}",
        why=warning.cause,
        next=warning.hint,
    )


def clear_text_problem() -> ProblemView:
    return ProblemView(
        level=KNOW,
        kind=NETWORK_PROBLEM,
        code=CLEAR_TEXT,
        subject="cluster",
        what="the tasks' traffic between nodes is not encrypted",
        why="nodes talk over public addresses, so the networks between them can read requests, cookies and database traffic",
        next="on a manager, run `stackd cluster update --encrypt-traffic`, or `--no-encrypt-traffic` to accept this",
    )
