"""The values that a task's templates can use (semantics 25). Managers and nodes must expand a host name alike."""

from __future__ import annotations

from collections.abc import Mapping
from typing import NamedTuple

from stackd.base.records import Pairs
from stackd.engine.state.values import NodeDescription
from stackd.spec.template.functions import Value


class TaskIdentity(NamedTuple):
    """A task with its service and node. `slot` is 0 for a global task."""

    id: str
    slot: int
    node_id: str
    service_id: str
    service: str
    service_labels: Pairs


def template_values(task: TaskIdentity, node: NodeDescription, port: int = 0) -> Mapping[str, Value]:
    """Return the values by field name. For a global task, `.Task.Slot` is the node ID. `.Task.Port` needs a `port`."""
    slot, ports = str(task.slot or task.node_id), {"Port": str(port)} if port else {}
    return {
        "Service": {"ID": task.service_id, "Name": task.service, "Labels": dict(task.service_labels)},
        "Node": {"ID": task.node_id, "Hostname": node.hostname, "Platform": {"OS": node.os, "Architecture": node.arch}},
        "Task": {"ID": task.id, "Name": f"{task.service}.{slot}.{task.id}", "Slot": slot, **ports},
    }
