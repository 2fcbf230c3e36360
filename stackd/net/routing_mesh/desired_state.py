"""Which published ports every node of a cluster answers, and on which hosts the tasks behind them are.

Managers make it from the replicated state. A node leads what comes in to its own tasks or on to another host.
"""

from __future__ import annotations

import msgspec

from stackd.base.records import Record


class Share(Record):
    """How many tasks of a host take connections at a port."""

    host: str
    tasks: int


class Entrance(Record):
    """A port ("tcp", 8080) that a service publishes in the whole cluster. Without shares nobody answers there any more."""

    protocol: str
    number: int
    service: str
    shares: tuple[Share, ...] = ()

    def __str__(self) -> str:
        return f"{self.number}/{self.protocol}"


class NodeEntrances(Record, tag="node-entrances"):
    """What a node is to lead on. `here` is its own address as the others know it, `hosts` are theirs. `complete`: these are all
    ports; else those that have changed."""

    here: str
    hosts: tuple[str, ...]
    complete: bool
    entrances: tuple[Entrance, ...] = ()


NOWHERE = NodeEntrances(here="", hosts=(), complete=True)


def entrances_after(known: NodeEntrances, message: NodeEntrances) -> NodeEntrances:
    """What a node knows once it has heard `message`; complete, and in the order of the ports."""
    before = {} if message.complete else {str(one): one for one in known.entrances}
    after = {name: one for name, one in (before | {str(one): one for one in message.entrances}).items() if one.shares}
    ordered = tuple(sorted(after.values(), key=lambda one: (one.number, one.protocol)))
    return msgspec.structs.replace(message, complete=True, entrances=ordered)
