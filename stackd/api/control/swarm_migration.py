"""Moving stacks here from a Docker swarm on the same hosts: what nodes are asked about their engines, and the call that asks
them through the manager that leads.

The steps of a move, in this order; `look` changes nothing, and every step may be repeated:

    take     the next tasks of these services stand in for Swarm's. Those `beside` start while Swarm's run, and get clients at
             ports that Swarm still has; all others wait until Swarm's have ended on their node
    drain    return once nobody is connected to Swarm's containers any more
    silence  on a manager of the swarm: the services run no tasks there, and keep in mind how many they had
    settle   Swarm's ports are free: have them

And back:

    yield    leave the ports to Swarm, and lead clients past it for as long as our tasks run
    pin      on a manager of the swarm: the services run on `host` alone, as their data is there
    wake     on a manager of the swarm: the services are as they were before `silence`
    greet    return once Swarm's containers listen
    forget   the stacks are Swarm's again
"""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in

MOVES_STACKS = "moves-stacks"
"""The word among a node's features that says that its agent knows `SwarmQuestion`."""


class SwarmRequest(Message, frozen=True, kw_only=True):
    """Ask all nodes, or the one with `node_id`. `services` are full names, `beside` some of them. `ports` are those at which
    their containers listen, and `seconds` is how long clients get."""

    step: str
    stacks: tuple[str, ...]
    node_id: str = ""
    services: tuple[str, ...] = ()
    beside: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    seconds: float = 0.0
    host: str = ""


class SwarmTaskView(Message, frozen=True, kw_only=True):
    """A container that runs for a service of a swarm; `slot` is 0 for a global one. `volumes` are its named ones."""

    service: str
    slot: int
    container_id: str
    name: str
    started_at: str
    volumes: tuple[str, ...] = ()


class SwarmServiceView(Message, frozen=True, kw_only=True):
    """A service as its swarm knows it: on which nodes of the swarm its tasks run, how many there are to be, and the ports
    at which they have clients. `silent`: there are none, because the stack was moved."""

    name: str
    wanted: int
    nodes: tuple[str, ...] = ()
    ports: tuple[int, ...] = ()
    silent: bool = False


class SwarmView(Message, frozen=True, kw_only=True):
    """What runs for the stacks on one node. `swarm_node` and `swarm_host` are its id and its name in the swarm, "" if it is in
    none; only who `manages` the swarm knows its `services`. `leads_ports`: clients can be led past whoever has a port. `beside`
    are the services of which it does that, `own` the names of stackd's containers for the stacks, and `running` those that
    run."""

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
