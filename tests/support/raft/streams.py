"""An in-process network for `ClusterMember` tests, which connects the members' threads through queues.

A test can cut and restore streams. A connected stream never delays or loses messages.
"""

from __future__ import annotations

import threading
from collections.abc import Mapping, Sequence

from stackd.base.levels import FEATURE_LEVEL
from stackd.raft.peers import Connected, Disconnected, Hello, PeerEvent, Received


class Network:
    """An in-process test network that connects each pair of Raft members that list each other as peers and are not isolated."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._peers: dict[str, LocalPeers] = {}
        self._isolated: set[str] = set()
        self.messages = 0

    def join(self, name: str, *, feature_level: int = FEATURE_LEVEL) -> LocalPeers:
        """Return a new `Peers` object for a member that is starting or restarting."""
        with self._lock:
            peers = LocalPeers(self, Hello(node=name, cluster="cluster1", feature_level=feature_level))
            self._peers[name] = peers
        return peers

    def isolate(self, *names: str) -> None:
        """Partition each named member from all others, and reconnect the rest."""
        with self._lock:
            self._isolated = set(names)
            self._update_streams()

    def update_streams(self) -> None:
        with self._lock:
            self._update_streams()

    def send(self, sender: LocalPeers, receiver: str, message: bytes) -> None:
        with self._lock:
            if receiver in sender.streams:
                self.messages += 1
                self._peers[receiver].put(Received(sender.hello.node, message))

    def _update_streams(self) -> None:
        names = sorted(self._peers)
        for first, second in ((a, b) for a in names for b in names if a < b):
            one, other = self._peers[first], self._peers[second]
            wanted = second in one.wanted and first in other.wanted and not {first, second} & self._isolated
            if wanted and second not in one.streams:
                one.open(other)
                other.open(one)
            elif not wanted and second in one.streams:
                one.cut(second)
                other.cut(first)


class LocalPeers:
    """The in-process `peers.Peers` implementation of one member."""

    def __init__(self, network: Network, hello: Hello) -> None:
        self.hello = hello
        self.wanted: set[str] = set()
        self.streams: set[str] = set()
        self._network = network
        self._events: list[PeerEvent] = []
        self._woken = threading.Event()

    def send(self, peer: str, message: bytes) -> None:
        self._network.send(self, peer, message)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        self.wanted = set(addresses) - {self.hello.node}
        self._network.update_streams()

    def poll(self, timeout: float | None) -> Sequence[PeerEvent]:
        if timeout is None or timeout > 0:
            self._woken.wait(timeout)
        self._woken.clear()
        events, self._events = self._events, []
        return events

    def idle(self, timeout: float | None) -> bool:
        return False

    def wake(self) -> None:
        self._woken.set()

    def close(self) -> None:
        self.set_peers({})

    # -- Called by the network, with its lock held

    def open(self, other: LocalPeers) -> None:
        self.streams.add(other.hello.node)
        self.put(Connected(other.hello.node, other.hello))

    def cut(self, other: str) -> None:
        self.streams.discard(other)
        self.put(Disconnected(other))

    def put(self, event: PeerEvent) -> None:
        self._events.append(event)
        self._woken.set()
