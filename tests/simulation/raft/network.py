"""The simulated network between Raft members: ordered streams that can be slow, stall or break.

It keeps the guarantees of `stackd.raft.peers` (ordered, exactly-once delivery while connected, and no overlap between streams)
and otherwise misbehaves as TCP can. Messages blocked in one direction arrive late in a burst, or never if one side times out;
the other side then stays half-open until it notices. Data sent by a killed process is still delivered, but a machine that loses
power just goes silent.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from stackd.raft.peers import MAX_MESSAGE_BYTES, Connected, Disconnected, Hello, PeerEvent, Received
from tests.simulation.raft.clock import VirtualTime

DIAL_SECONDS = 0.05
"""Maximum delay before a connection is attempted once it has become possible."""

STREAM_TIMEOUT_SECONDS = (0.3, 4.0)
"""Bounds of the random time after which one side closes a silent stream."""


@dataclass(slots=True)
class Conditions:
    """The current network conditions. `lost` contains the (sender, receiver) pairs whose traffic is blocked."""

    slowest_seconds: float = 0.01
    bytes_per_second: float = 50e6
    queue_bytes: int = 16 * 1024 * 1024
    lost: set[tuple[str, str]] = field(default_factory=set)


@dataclass(slots=True)
class StreamDirection:
    """One direction of a stream. `overdue` counts the messages that became due while it was blocked."""

    in_flight: deque[bytes] = field(default_factory=deque)
    last_due: float = 0.0
    overdue: int = 0
    queued_bytes: int = 0


@dataclass(slots=True)
class Stream:
    """A simulated connection. `open_at` contains the sides that consider it open; `ways` is keyed by sender."""

    sides: tuple[str, str]
    open_at: set[str]
    ways: dict[str, StreamDirection]

    def other(self, side: str) -> str:
        return self.sides[1] if side == self.sides[0] else self.sides[0]


class Network:
    """The simulated network of one cluster. `watch` is called for every message sent."""

    def __init__(self, time: VirtualTime) -> None:
        self.conditions = Conditions()
        self.watch: Callable[[str, str, bytes], None] = lambda sender, receiver, message: None
        self._time = time
        self._random = time.random("network")
        self._peers: dict[str, SimulatedPeers] = {}
        self._streams: dict[frozenset[str], Stream] = {}
        self._dialing = False

    def join(self, hello: Hello, wake: Callable[[], None], departure: Callable[[], float]) -> SimulatedPeers:
        """Attach a started process to the network. `wake` is called when an event arrives for it."""
        peers = SimulatedPeers(self, hello, wake, departure)
        self._peers[hello.node] = peers
        self.dial()
        return peers

    def leave(self, name: str, *, silently: bool) -> None:
        """Detach a dead process. Its sent messages still arrive; then its streams close, or stay half-open if `silently`."""
        self._peers.pop(name).closed = True
        for stream in [stream for stream in self._streams.values() if name in stream.open_at]:
            stream.open_at.discard(name)
            other = stream.other(name)
            if silently:
                self._schedule_timeout(stream, other)
            else:
                self._time.at(stream.ways[name].last_due + 1e-6, partial(self._end, stream, name))

    def block(self, directions: set[tuple[str, str]]) -> None:
        """Block traffic for exactly these (sender, receiver) pairs, and unblock all others."""
        self.conditions.lost = directions
        for stream in list(self._streams.values()):
            for sender, direction in stream.ways.items():
                if (sender, stream.other(sender)) in directions:
                    for side in sorted(stream.open_at):
                        self._schedule_timeout(stream, side)
                else:
                    overdue, direction.overdue = direction.overdue, 0
                    for _ in range(overdue):
                        self._due(stream, sender, self._time.now)
        self.dial()

    def reset(self, one: str, other: str) -> None:
        """Reset the stream between two members, as a firewall would. Messages in flight are lost."""
        stream = self._streams.get(frozenset((one, other)))
        for side in sorted(stream.open_at) if stream else ():
            self._close_side(stream, side)

    # -- Used by SimulatedPeers

    def send(self, sender: str, receiver: str, message: bytes, departs: float) -> None:
        assert len(message) <= MAX_MESSAGE_BYTES, f"{sender} sends a message of {len(message)} bytes"
        stream = self._streams.get(frozenset((sender, receiver)))
        if stream is None or sender not in stream.open_at:
            return
        self.watch(sender, receiver, message)
        direction = stream.ways[sender]
        direction.queued_bytes += len(message)
        direction.in_flight.append(message)
        if direction.queued_bytes > self.conditions.queue_bytes:
            self._close_side(stream, sender)
        else:
            self._due(stream, sender, departs + len(message) / self.conditions.bytes_per_second)

    def dial(self) -> None:
        """Schedule connections between reachable members where at least one side lists the other as a peer.

        One side is enough, because a member that was offline may not know a leader that joined in the meantime.
        """
        if not self._dialing:
            self._dialing = True
            self._time.after(self._random.uniform(0.1, 1.0) * DIAL_SECONDS, self._connect_all)

    def cut_unwanted(self, name: str) -> None:
        """Close the streams to members that `name` no longer lists as peers."""
        wanted = self._peers[name].wanted
        for stream in list(self._streams.values()):
            if name in stream.open_at and stream.other(name) not in wanted:
                for side in sorted(stream.open_at):
                    self._close_side(stream, side)
        self.dial()

    # -- Streams

    def _connect_all(self) -> None:
        self._dialing = False
        for one in sorted(self._peers):
            for other in sorted(self._peers[one].wanted):
                if self._can_connect(one, other):
                    self._connect(one, other)

    def _can_connect(self, one: str, other: str) -> bool:
        stream = self._streams.get(frozenset((one, other)))
        whole = stream is not None and len(stream.open_at) == 2
        return not whole and other in self._peers and not {(one, other), (other, one)} & self.conditions.lost

    def _connect(self, one: str, other: str) -> None:
        old = self._streams.get(frozenset((one, other)))
        for side in sorted(old.open_at) if old else ():
            self._close_side(old, side)
        self._streams[frozenset((one, other))] = Stream(
            (one, other), {one, other}, {one: StreamDirection(), other: StreamDirection()}
        )
        for name, peer in ((one, other), (other, one)):
            self._peers[name].push_event(Connected(peer, self._peers[peer].hello))

    def _due(self, stream: Stream, sender: str, departs: float) -> None:
        """Schedule delivery of the oldest in-flight message at a random time after `departs`, preserving order."""
        direction = stream.ways[sender]
        arrival = departs + self._random.uniform(0.0002, self.conditions.slowest_seconds)
        direction.last_due = max(arrival, direction.last_due + 1e-6)
        self._time.at(direction.last_due, lambda: self._arrive(stream, sender))

    def _arrive(self, stream: Stream, sender: str) -> None:
        receiver, direction = stream.other(sender), stream.ways[sender]
        if receiver not in stream.open_at:
            return
        if (sender, receiver) in self.conditions.lost:
            direction.overdue += 1
            return
        message = direction.in_flight.popleft()
        direction.queued_bytes -= len(message)
        self._peers[receiver].push_event(Received(sender, message))

    def _end(self, stream: Stream, sender: str) -> None:
        """Close the receiver's side after a dead sender's last message, or let it time out if the link is blocked."""
        receiver = stream.other(sender)
        if (sender, receiver) in self.conditions.lost:
            self._schedule_timeout(stream, receiver)
        else:
            self._close_side(stream, receiver)

    def _schedule_timeout(self, stream: Stream, side: str) -> None:
        """Close one side of a silent stream after a random timeout, unless the stream recovers first."""
        self._time.after(self._random.uniform(*STREAM_TIMEOUT_SECONDS), lambda: self._time_out(stream, side))

    def _time_out(self, stream: Stream, side: str) -> None:
        other = stream.other(side)
        is_silent = other not in stream.open_at or {(side, other), (other, side)} & self.conditions.lost
        if side in stream.open_at and is_silent:
            self._close_side(stream, side)

    def _close_side(self, stream: Stream, side: str) -> None:
        if side not in stream.open_at:
            return
        stream.open_at.discard(side)
        if side in self._peers:
            self._peers[side].push_event(Disconnected(stream.other(side)))
        if stream.other(side) in stream.open_at:
            self._schedule_timeout(stream, stream.other(side))
        self.dial()


class SimulatedPeers:
    """The `Peers` implementation of one simulated process. Events are queued until they are polled."""

    def __init__(self, network: Network, hello: Hello, wake: Callable[[], None], departure: Callable[[], float]) -> None:
        self.hello = hello
        self.wanted: set[str] = set()
        self.closed = False
        self._network = network
        self._wake = wake
        self._departure = departure
        self._events: deque[PeerEvent] = deque()

    def push_event(self, event: PeerEvent) -> None:
        if not self.closed:
            self._events.append(event)
            self._wake()

    def send(self, peer: str, message: bytes) -> None:
        if not self.closed:
            self._network.send(self.hello.node, peer, message, self._departure())

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        wanted = set(addresses) - {self.hello.node}
        if wanted != self.wanted and not self.closed:
            self.wanted = wanted
            self._network.cut_unwanted(self.hello.node)

    def poll(self, timeout: float | None) -> Sequence[PeerEvent]:
        """Return the queued events without waiting. The simulator ticks the node when an event arrives."""
        events = list(self._events)
        self._events.clear()
        return events

    def wake(self) -> None:
        self._wake()

    def close(self) -> None:
        self.closed = True
