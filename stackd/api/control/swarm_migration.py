"""Migration of stacks from a Docker swarm on the same hosts: requests to nodes, and the RPC method that sends them through the
leader.

A migration has these steps, in order. Every step is idempotent, and the additional step `look` only reads.

    take     the next tasks of these services replace Swarm's. Those in `beside` start while Swarm's still run, and receive
             the traffic of ports that Swarm still holds; the others wait until Swarm's tasks on their node have stopped
    drain    wait until Swarm's containers have no client connections
    silence  on a Swarm manager: scale the services to zero, and record their replica counts
    settle   bind the ports that Swarm has released

These steps undo a migration:

    yield    release the ports to Swarm, but keep redirecting clients to stackd's tasks while they run
    pin      on a Swarm manager: constrain the services to `host`, which has their data
    wake     on a Swarm manager: restore the services to their state before `silence`
    greet    wait until Swarm's containers are listening
    forget   hand the stacks back to Swarm
"""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in

SWARM_MIGRATION_FEATURE = "moves-stacks"
"""Feature flag by which a node tells managers that its agent can take part in moving stacks from Docker Swarm to stackd."""


class SwarmRequest(Message, frozen=True, kw_only=True):
    """Request to run one step of moving stacks from Docker Swarm to stackd, on all nodes or only on `node_id`. `services` are
    full names, and `beside` lists those whose new tasks start while Swarm's still run. `ports` are the ports that their
    containers listen on, and `seconds` is how long to wait for clients.
    """

    step: str
    stacks: tuple[str, ...]
    node_id: str = ""
    services: tuple[str, ...] = ()
    beside: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    seconds: float = 0.0
    host: str = ""


class SwarmTaskView(Message, frozen=True, kw_only=True):
    """A running container of a Swarm service. `slot` is 0 for a global service, and `volumes` lists the named volumes."""

    service: str
    slot: int
    container_id: str
    name: str
    started_at: str
    volumes: tuple[str, ...] = ()


class SwarmServiceView(Message, frozen=True, kw_only=True):
    """A Swarm service: the Swarm nodes that run its tasks, its desired task count, and the ports that serve clients. `silent`
    means that it was scaled to zero because its stack was migrated.
    """

    name: str
    wanted: int
    nodes: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    silent: bool = False


class SwarmView(Message, frozen=True, kw_only=True):
    """One node's report on stacks that are being moved from Docker Swarm to stackd.

    - `swarm_node`, `swarm_host`: the node's ID and name in the swarm, or "" if it isn't in one.
    - `services`: known only if the node is a Swarm manager (`manages`).
    - `leads_ports`: the node can redirect clients to stackd's tasks while Swarm still has the port bound. It does so for the
      services in `beside`.
    - `own`: the names of stackd's containers for the stacks. `running` lists the running ones.
    """

    node: str = ""
    node_id: str = ""
    swarm_node: str = ""
    swarm_host: str = ""
    manages: bool = False
    leads_ports: bool = False
    tasks: tuple[SwarmTaskView, ...] = ()
    services: tuple[SwarmServiceView, ...] = ()
    beside: tuple[str, ...] = ()
    own: tuple[str, ...] = ()
    running: tuple[str, ...] = ()


class SwarmViews(Message, frozen=True, kw_only=True):
    items: tuple[SwarmView, ...]


SWARM = Unary("Control.Swarm", SwarmRequest, SwarmViews)

SWARM_METHODS = methods_in(globals())
