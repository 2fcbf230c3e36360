"""Helpers that `test_allocated_ports.py` shares with other tests."""

from __future__ import annotations

from stackd.api.agent.messages import Assignment
from stackd.base.ids import NodeId
from stackd.manager.dispatcher.assignments import NodeAssignments
from tests.support.builders.engine import ToyCluster
from tests.support.builders.manager import unseal


def assignments_of(cluster: ToyCluster) -> list[Assignment]:
    return [task for one in NodeAssignments(cluster.view, NodeId("node1"), unseal).complete() for task in one.tasks]
