"""Finds what depends on a single node, each with its remedy. It simulates nothing, so `stackd status` can afford it."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from math import ceil
from typing import NamedTuple

from stackd.api.control.plans import LossCostView
from stackd.api.views import rfc3339
from stackd.base.ids import NodeId
from stackd.engine.schedule.host_groups import HostGroups
from stackd.engine.schedule.host_ties import may_spread
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.routes.lookups import routes_of
from stackd.engine.state.status import Volume
from stackd.engine.state.values import NodeState, Role, SourceKind
from stackd.engine.state.view import View
from stackd.engine.state.volumes.disposable import is_disposable
from stackd.engine.state.volumes.outside_data import containers_with_data, describe_folders
from stackd.engine.state.volumes.persistent_volumes import is_folder
from stackd.engine.state.volumes.task_data import copies_of_service, describe_data, users_of
from stackd.manager.core.lookup import node_name
from stackd.manager.images.builder_choice import source_builder
from stackd.manager.views.mirrors.listing import mirror_view_of
from stackd.manager.views.mirrors.losses import has_second_copy, way_to_mirror
from stackd.manager.views.volumes.shared_files import SEVERAL_NODES_HINT
from stackd.spec.stack import ServiceMode, WhenLost

NO_OTHER_ENTRY = "no other entry node is ready, so no host name would be served"


class NodeCost(NamedTuple):
    node: NodeId
    cost: LossCostView


def loss_costs(view: View) -> Iterator[NodeCost]:
    """Yield what the loss of each node would cost, by kind."""
    return chain.from_iterable(find(view) for find in _FINDERS)


def single_points(view: View) -> tuple[str, ...] | None:
    """Return the kinds of costs that some node's loss would have, or None if there is only one node."""
    if len(view.nodes) < 2:
        return None
    firsts = (next(find(view), None) for find in _FINDERS)
    return tuple(first.cost.kind for first in firsts if first is not None)


def quorum_loss(view: View, node: NodeId) -> str:
    """Describe the loss of the quorum with this node, or return "" if it would last."""
    voters = _voters(view)
    left = sum(is_up for other, is_up in voters.items() if other != node)
    needed = len(voters) // 2 + 1
    if node not in voters or left >= needed:
        return ""
    return (
        f"{left} of {len(voters)} managers would be left, and a quorum needs {needed}: nothing can be deployed or rescheduled"
    )


def _voters(view: View) -> dict[NodeId, bool]:
    """Return whether each voting manager is reachable."""
    managers = filter(None, (view.node_statuses.get(node.id) for node in view.nodes.values() if node.role is Role.MANAGER))
    voters = (status for status in managers if status.manager is None or status.manager.voter)
    return {status.id: status.manager is None or status.manager.reachable for status in voters}


def _quorum_costs(view: View) -> Iterator[NodeCost]:
    voters = _voters(view)
    remedy = "have three managers: run `stackd node promote NODE`, or `stackd node add USER@HOST --manager`"
    if away := sorted(node_name(view, node) for node, is_up in voters.items() if not is_up):
        remedy = f"bring {', '.join(away)} back"
    for node in voters:
        if effect := quorum_loss(view, node):
            yield NodeCost(node, LossCostView(kind="quorum", effect=effect, remedy=remedy))


def _entry_costs(view: View) -> Iterator[NodeCost]:
    ready = {node.id for node in view.ingress_nodes()} & {status.id for status in view.nodes_in(NodeState.READY)}
    if len(ready) == 1 and any(routes_of(view, service) for service in view.services.values()):
        remedy = "run `stackd node update --entry on NODE`, and reach both through DNS, a floating address or a load balancer"
        yield NodeCost(ready.pop(), LossCostView(kind="entry", effect=NO_OTHER_ENTRY, remedy=remedy))


def _build_costs(view: View) -> Iterator[NodeCost]:
    for source in view.sources.values():
        if not source.has_builder:
            continue
        builder = source_builder(view, source).node
        successor = source_builder(view, source, without=builder)
        if builder and successor.obstacle:
            effect = f"source {source.name} can't build, so its pushes wait: {successor.obstacle}"
            yield NodeCost(builder, LossCostView(kind="builds", subject=source.name, effect=effect, remedy=successor.remedy))


def _directory_costs(view: View) -> Iterator[NodeCost]:
    for source in view.sources.values():
        if source.kind is not SourceKind.GIT and source.node in view.nodes:
            effect = f"source {source.name} loses its watched directory, so its stacks stay as they are"
            remedy = f"keep the files in git, and run `stackd source update {source.name} --git URL`"
            yield NodeCost(source.node, LossCostView(kind="directory", subject=source.name, effect=effect, remedy=remedy))


def _replica_costs(view: View) -> Iterator[NodeCost]:
    """Yield each node that has all replicas of a service, or more than an even spread would give it."""
    groups = HostGroups(view)
    for service in view.services.values():
        replicas = service.settings.replicas
        if service.settings.mode is not ServiceMode.REPLICATED or replicas < 2 or service.removing:
            continue
        even_share = ceil(replicas / max(2, len(view.nodes)))
        if max(view.ledger.live_tasks_by_node(service.id).values(), default=0) <= even_share:
            continue
        for node, slots in _slots_by_node(view, service).items():
            if len(slots) > even_share:
                effect = f"{service.name} loses {len(slots)} of its {replicas} replicas at once"
                remedy = _spreading_remedy(view, groups, service)
                yield NodeCost(node, LossCostView(kind="replicas", subject=service.name, effect=effect, remedy=remedy))


def _slots_by_node(view: View, service: Service) -> dict[NodeId, set[int]]:
    slots: dict[NodeId, set[int]] = {}
    for task in view.each_task_of_service(service.id):
        if task.node_id and is_live(task):
            slots.setdefault(task.node_id, set()).add(task.slot)
    return slots


def _spreading_remedy(view: View, groups: HostGroups, service: Service) -> str:
    spec = spec_of(view, service.spec)
    if len(view.nodes) < 2:
        return "add a server: run `stackd node add USER@HOST`"
    copies = copies_of_service(view, service)
    if any(len(copy.holders) > 1 for copy in copies):
        return SEVERAL_NODES_HINT
    if copies:
        return "move a replica with its data: run `stackd volume move VOLUME --to NODE`"
    if spec.placement.constraints:
        return "let more nodes meet its `deploy.placement.constraints`"
    if groups.group_of(service) or (spec.lifecycle and not may_spread(view, service, spec)):
        return "it is tied to its host; if it can run on others, set `deploy.placement.max_replicas_per_node`"
    return f"its next release spreads them, as does `stackd service update --force {service.name}`"


def _data_costs(view: View) -> Iterator[NodeCost]:
    return chain(_volume_costs(view), _container_costs(view))


def _container_costs(view: View) -> Iterator[NodeCost]:
    recorded = {record.service_id for record in view.replica_containers.values()}
    for service in filter(None, map(view.services.get, sorted(recorded))):
        if service.removing or not _needs_data(service):
            continue
        for data in containers_with_data(view, service):
            if data.node_id not in view.nodes:
                continue
            effect = f"{service.name} loses {describe_folders(data.folders)}, outside its volumes"
            remedy = "give that data a volume, as `stackd status` shows, and set `x-stackd.backup`"
            yield NodeCost(data.node_id, LossCostView(kind="data", subject=service.name, effect=effect, remedy=remedy))


def _volume_costs(view: View) -> Iterator[NodeCost]:
    for copy in view.volumes.values():
        if not copy.since or copy.removing or copy.node_id not in view.nodes or is_disposable(view, copy):
            continue
        if has_second_copy(view, copy):
            continue
        names = sorted({holder.service for holder in users_of(view, copy)})
        users = [service for service in filter(None, map(view.service_named, names)) if _needs_data(service)]
        if not users:
            continue
        cost = LossCostView(
            kind="data",
            subject=copy.name,
            effect=f"the {describe_data(copy)} of {', '.join(service.name for service in users)} is lost",
            remedy=_data_remedy(view, copy, users),
            backed_up_at=rfc3339(copy.backup.at) if copy.backup else None,
        )
        yield NodeCost(copy.node_id, cost)


def _needs_data(service: Service) -> bool:
    return service.settings.when_lost is not WhenLost.EMPTY


def _data_remedy(view: View, copy: Volume, users: list[Service]) -> str:
    if (mirror := mirror_view_of(view, copy)) is not None:
        ways = "; or ".join(mirror.choices) if mirror.has_fault else "wait until it is whole"
        return f"its mirror is {mirror.progress}: {ways}"
    remedy = _backup_remedy(copy, users)
    if way := way_to_mirror(view, copy, users):
        return f"{remedy}; to lose no write, {way}"
    return remedy


def _backup_remedy(copy: Volume, users: list[Service]) -> str:
    has_backup = copy.backup is not None and bool(copy.backup.at)
    if has_backup and is_folder(copy.name):
        return "use a named volume in its place, which `x-stackd: {volumes: {when_lost: restore}}` can bring back by itself"
    if has_backup and all(service.settings.when_lost is WhenLost.RESTORE for service in users):
        return "`when_lost: restore` restores the backup; a denser `x-stackd.backup.schedule` loses fewer writes"
    if has_backup:
        return "to have the backup restored by itself, set `x-stackd: {fence: true, volumes: {when_lost: restore}}`"
    if is_folder(copy.name):
        return "list its path in the container under `x-stackd.backup.folders`"
    if any(service.settings.backup for service in users):
        return f"run `stackd volume backup {copy.name} --node {copy.hostname}`"
    return "set `x-stackd.backup`, with a target from `stackd backup target add`"


_FINDERS = (_quorum_costs, _entry_costs, _build_costs, _directory_costs, _replica_costs, _data_costs)
