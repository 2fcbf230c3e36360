"""The manually driven cluster interface that the pysyncobj audit scenarios use, for both stock and hardened members."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

TICK_SECONDS = 0.15
"""Virtual time per tick. It is long enough for a leader to send a message on every tick."""

MAX_IN_FLIGHT = 1000


@dataclass
class Outcome:
    """The result of a proposal. `state` is "" (pending), "committed" or "failed"; `why` is the failure reason."""

    state: str = ""
    why: str = ""


@dataclass(frozen=True)
class InFlightMessage:
    """A message in flight. The kinds that scenarios use are append, snapshot, ack, vote and granted."""

    sender: str
    receiver: str
    kind: str
    message: Any


def allow_all(flight: InFlightMessage) -> bool:
    return True


class Cluster:
    """A manually driven Raft cluster. Sent messages stay in `in_flight` until the scenario delivers them."""

    is_stock = False

    def __init__(self) -> None:
        self.now = 1000.0
        self.in_flight: list[InFlightMessage] = []
        self.members: dict[str, Any] = {}
        self.connections: set[tuple[str, str]] = set()
        self.errors: list[Exception] = []
        """Exceptions raised by members. The library's own thread would log them and continue."""

    # -- Implemented by subclasses

    def tick(self, name: str) -> None:
        raise AssertionError("to be overridden")

    def deliver(self, flight: InFlightMessage) -> None:
        """Deliver a message to its receiver, regardless of the current connections."""
        raise AssertionError("to be overridden")

    def notify_connection(self, name: str, peer: str, *, is_up: bool) -> None:
        """Notify member `name` that its connection to `peer` is up or down."""
        raise AssertionError("to be overridden")

    def begin_snapshot(self, name: str) -> None:
        """Start writing a snapshot on a member without finishing it."""
        raise AssertionError("to be overridden")

    def compact(self, name: str) -> None:
        """Make a member take a snapshot and compact its log."""
        raise AssertionError("to be overridden")

    def campaign(self, name: str) -> None:
        """Expire a member's election timeout."""
        raise AssertionError("to be overridden")

    def propose(self, name: str, data: bytes, then: Callable[[], None] | None = None) -> Outcome:
        """Propose `data` on a member. The completion callback `then` may raise."""
        raise AssertionError("to be overridden")

    def leads(self, name: str) -> bool:
        raise AssertionError("to be overridden")

    def term(self, name: str) -> int:
        raise AssertionError("to be overridden")

    def last_index(self, name: str) -> int:
        raise AssertionError("to be overridden")

    def commit_index(self, name: str) -> int:
        raise AssertionError("to be overridden")

    def voters(self, name: str) -> set[str]:
        """Return the voters in the membership known to member `name`."""
        raise AssertionError("to be overridden")

    def add_member(self, leader: str, name: str) -> None:
        """Ask the leader to add `name` to the cluster."""
        raise AssertionError("to be overridden")

    def remove_member(self, leader: str, name: str) -> Outcome:
        """Ask the leader to remove `name` from the cluster."""
        raise AssertionError("to be overridden")

    def request_to_add(self, sender: str, receiver: str, name: str) -> InFlightMessage:
        """Return a message in which a follower asks the leader to add `name`."""
        raise AssertionError("to be overridden")

    def use_newest_version(self, leader: str) -> None:
        """Ask the leader to switch the cluster to the newest software version."""
        raise AssertionError("to be overridden")

    def restart(self, name: str) -> None:
        """Restart a member with its original startup configuration."""
        raise AssertionError("to be overridden")

    def transfer(self, leader: str, to: str) -> None:
        """Ask the leader to transfer leadership to `to`."""
        raise AssertionError("to be overridden")

    def vote_request(self, sender: str, receiver: str, term: int) -> InFlightMessage:
        """Return a vote request from a candidate with an empty log."""
        raise AssertionError("to be overridden")

    def granted_vote(self, sender: str, receiver: str, term: int) -> InFlightMessage:
        raise AssertionError("to be overridden")

    def poison(self, value: bytes) -> None:
        """Make applying `value` raise an exception on every member."""
        raise AssertionError("to be overridden")

    def match_index(self, leader: str, follower: str) -> int:
        """Return the leader's match index for a follower."""
        raise AssertionError("to be overridden")

    def applied(self, name: str) -> list[bytes]:
        raise AssertionError("to be overridden")

    # -- Shared helpers

    def deliver_all(self, allowed: Callable[[InFlightMessage], bool] = allow_all, rounds: int = 500) -> list[InFlightMessage]:
        """Deliver in-flight messages and their responses, and return those that `allowed` rejected, in order."""
        held = []
        for _ in range(rounds):
            if not self.in_flight:
                break
            flight = self.in_flight.pop(0)
            if allowed(flight) and flight.receiver in self.members:
                self.deliver(flight)
            else:
                held.append(flight)
        return held

    def pass_time(self, ticks: int = 6, allowed: Callable[[InFlightMessage], bool] = allow_all) -> list[InFlightMessage]:
        """Tick every member `ticks` times, delivering messages after each tick. Return the messages that were held back."""
        held = []
        for _ in range(ticks):
            self.now += TICK_SECONDS
            for name in sorted(self.members):
                self.tick(name)
                held += self.deliver_all(allowed)
        return held

    def elect(self, name: str, allowed: Callable[[InFlightMessage], bool] = allow_all) -> None:
        """Make a member campaign, and assert that it wins the election."""
        self.campaign(name)
        self.deliver_all(allowed)
        assert self.leads(name)

    def send(self, sender: str, receiver: str, kind: str, message: Any) -> None:
        """Queue a message, or drop it if there is no connection, as a transport would."""
        if len(self.in_flight) >= MAX_IN_FLIGHT:
            raise OverflowError("nobody can carry so much")
        if (sender, receiver) in self.connections:
            self.in_flight.append(InFlightMessage(sender, receiver, kind, message))

    def connect(self, one: str, other: str) -> None:
        for pair in ((one, other), (other, one)):
            self.connections.add(pair)
            self.notify_connection(*pair, is_up=True)

    def cut(self, one: str, other: str) -> None:
        """Close the connection between two members and drop its in-flight messages."""
        for pair in ((one, other), (other, one)):
            self.connections.discard(pair)
            self.notify_connection(*pair, is_up=False)
        self.in_flight = [flight for flight in self.in_flight if {flight.sender, flight.receiver} != {one, other}]

    def isolate(self, name: str) -> None:
        for peer in set(self.members) - {name}:
            self.cut(name, peer)

    def rejoin(self, name: str) -> None:
        for peer in set(self.members) - {name}:
            self.connect(name, peer)
