"""The network problems that a node finds itself. Workers use this module too, so it imports no other manager code."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

from stackd.api.views import ACT, KNOW, NETWORK_PROBLEM, ProblemView
from stackd.api.views.problems import CLEAR_TEXT
from stackd.engine.state.values import NodeDescription, NodeWarning
from stackd.net.firewall.commands import Firewall
from stackd.net.probes.advice import carrier_of, how_to_open, port_of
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
        yield ProblemView(
            level=KNOW,
            kind=NETWORK_PROBLEM,
            code="net.path.blocked",
            subject=name,
            what=f"{name} receives nothing from {host} on {port_of(carrier)}/udp",
            why="a firewall blocks the traffic, or the other node is down",
            next=f"if the other node is up, {how_to_open(carrier, firewall, host)}",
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
