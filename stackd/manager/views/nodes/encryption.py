"""The encryption of the tasks' traffic between nodes, as users see it: its progress and its problems. Read-only."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import ACT, KNOW, NETWORK_PROBLEM, EncryptionView, ProblemView
from stackd.engine.state.networks.encryption import (
    REQUIREMENTS_HINT,
    SwitchWait,
    current_stage,
    encryption_obstacle,
    encryption_obstacles,
    is_undecided,
    switch_waits,
    target_stage,
)
from stackd.engine.state.nodes.addresses import host_of, is_public
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.engine.state.view import View
from stackd.manager.core.local_problems import clear_text_problem
from stackd.net.constants import WIREGUARD_PORT

MAX_WAITS_SHOWN = 3


def encryption_view(view: View) -> EncryptionView:
    """Return the cluster's setting, and how far it has been carried out."""
    waits = sorted(switch_waits(view), key=lambda wait: (not wait.needs_action, wait.node.description.hostname))
    return EncryptionView(
        setting=view.cluster.encrypts_traffic if view.cluster is not None else None,
        stage=current_stage(view).name.lower(),
        is_settled=current_stage(view) is target_stage(view),
        waits=tuple(f"{wait.node.description.hostname} {wait.reason}" for wait in waits[:MAX_WAITS_SHOWN]),
        hint=_hint(waits[0]) if waits and waits[0].needs_action else "",
    )


def encryption_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for clear text on public addresses, for an unfinished switch, and for each node that can't encrypt."""
    if is_undecided(view):
        hosts = [host for status in view.node_statuses.values() if (host := host_of(status))]
        if len(hosts) > 1 and any(map(is_public, hosts)):
            yield clear_text_problem()
    elif current_stage(view) is not target_stage(view):
        yield _pending_problem(encryption_view(view))
    elif current_stage(view) is TunnelStage.ON:
        yield from _unsupported_nodes(view)


def _pending_problem(encryption: EncryptionView) -> ProblemView:
    return ProblemView(
        level=KNOW,
        kind=NETWORK_PROBLEM,
        code="net.encryption.pending",
        subject="cluster",
        what=f"the encryption of the tasks' traffic is not {'on' if encryption.setting else 'off'} yet",
        why="; ".join(encryption.waits),
        next=encryption.hint or "wait; `stackd cluster info` shows the progress",
    )


def _unsupported_nodes(view: View) -> Iterator[ProblemView]:
    for status, obstacle in encryption_obstacles(view):
        if status.state is NodeState.READY:
            name = status.description.hostname
            yield ProblemView(
                level=ACT,
                kind=NETWORK_PROBLEM,
                code="net.encryption.unsupported",
                subject=name,
                what=f"node {name} cannot encrypt its tasks' traffic",
                why=obstacle,
                next=REQUIREMENTS_HINT,
                effect="its tasks may not reach other nodes, because the cluster allows no clear text",
            )


def _hint(wait: SwitchWait) -> str:
    name = wait.node.description.hostname
    if wait.node.state is NodeState.DOWN:
        return f"start stackd on {name}, or run `stackd node rm {name}` if it is gone"
    if encryption_obstacle(wait.node):
        return REQUIREMENTS_HINT
    return f"open {WIREGUARD_PORT}/udp between these nodes; `stackd status` shows the commands"
