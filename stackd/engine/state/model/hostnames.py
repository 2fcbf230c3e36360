"""The record of the host name under which a replica has used its data (design/volumes)."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.ids import NodeId
from stackd.base.records import Record


class ReplicaHostname(Record, tag="replica-hostname"):
    """The host name that a replica's tasks get. Like its data, the record outlives the service and its stack.

    - `node_id`: set only for slot 0, which is a global service's replica on that node.
    - `version`: the tasks that were created before this state version have no say in it.
    - `restored`: the volume whose backup has brought the name, if any. That may be restored before the service is deployed.
    """

    needs_level: ClassVar[int] = 14

    service: str
    slot: int
    node_id: NodeId
    hostname: str
    version: int = 0
    restored: str = ""

    @property
    def key(self) -> str:
        return hostname_key(self.service, self.slot, self.node_id)


def hostname_key(service: str, slot: int, node_id: NodeId) -> str:
    return f"{service}.{slot or node_id}"
