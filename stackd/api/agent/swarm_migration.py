"""Messages by which a manager has a node take over stacks from Docker Swarm."""

from __future__ import annotations

from stackd.api.agent.query import QueryRequest, QueryResponse
from stackd.api.control.swarm_migration import SwarmRequest, SwarmView


class SwarmMigrationRequest(QueryRequest, tag="swarm-question"):
    """Request for an agent to run one step of moving stacks from Docker Swarm to stackd."""

    asked: SwarmRequest


class SwarmMigrationResponse(QueryResponse, tag="swarm-answer"):
    """An agent's reply after one step of moving stacks from Docker Swarm to stackd: the stacks' containers and services on its
    node, or the error if the step failed.
    """

    view: SwarmView = SwarmView()
    code: str = ""
    error: str = ""
