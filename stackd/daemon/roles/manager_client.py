"""A node's client for the managers, which tries each known manager until one responds.

A follower redirects the node to the leader, which is then tried first. The manager addresses are saved in the data directory
(`DataDir`), because a worker has no other way to find them at startup.
"""

from __future__ import annotations

import random
from collections.abc import AsyncGenerator, Iterable, Iterator
from contextlib import aclosing

from stackd.api.agent.messages import DUPLICATE_NODE, FromAgent, FromManager, Goodbye
from stackd.api.content import FETCH_CONTENT, FetchContentRequest
from stackd.api.rpc.method import Streaming, Unary
from stackd.api.rpc.stream import Stream
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.transport.node_client import call_manager, open_node_stream, stream
from stackd.base.errors import NotFound, StackdError, Unavailable
from stackd.content.fetcher import ContentChunk
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import DataDir

ACCESS_DENIED = "api.access.denied"
"""Error code with which a manager rejects a node that isn't in its cluster."""


class ManagerClient:
    """A client for the managers of this node's cluster, with failover between them."""

    def __init__(self, data_dir: DataDir, credentials: Credentials, told: tuple[str, ...] = ()) -> None:
        """Create the client. `told` are manager addresses from the command line. They stay in use alongside the published ones,
        which may be stale until every moved manager has published its new address.
        """
        self._data_dir = data_dir
        self._configured = told
        self._credentials = credentials
        self._leader = ""
        self._redirected_to = ""
        self._streamed_to = ""
        self.is_removed = False
        """True if the last manager to respond said that this node isn't in the cluster."""
        self.is_refused = False
        """True if a manager has called this node removed or a clone since it was last accepted."""

    def redirect(self, leader: str) -> None:
        """Record the leader's address ("" if it is unknown)."""
        self._leader = self._redirected_to = leader

    def on_goodbye(self, goodbye: Goodbye) -> None:
        """Handle a manager's message that ends the agent's session: remember which leader to try next, and whether this node
        was removed from the cluster.
        """
        self.redirect(goodbye.leader)
        self.is_removed = goodbye.code == ACCESS_DENIED
        self.is_refused |= goodbye.code in (ACCESS_DENIED, DUPLICATE_NODE)

    def on_welcome(self) -> None:
        """Record that a manager has accepted this node."""
        self.is_removed = self.is_refused = False

    def managers(self, but: str = "") -> Iterator[str]:
        """Return the manager addresses to try, leader first, excluding this node's own (`but`)."""
        return self._with_join_address((self._leader, *self._data_dir.identity.managers, *self._configured), but)

    def address_for(self, advertised: str) -> str:
        """Return the address at which this node reaches the manager that advertises this one."""
        identity = self._data_dir.identity
        if advertised == identity.joined_manager:
            return identity.joined_at
        return advertised

    def _with_join_address(self, addresses: Iterable[str], but: str) -> Iterator[str]:
        """Return `addresses` without `but`, and the one at which this node joined. That comes before its manager's advertise
        address, or last if no manager advertises that any more.
        """
        found: list[str] = []
        for address in addresses:
            found += (self.address_for(address), address)
        found.append(self._data_dir.identity.joined_at)
        return (address for address in dict.fromkeys(found) if address and address != but)

    async def stream(self, but: str = "") -> Stream[FromManager, FromAgent]:
        """Open the stream over which this node's agent receives its tasks, to the first reachable manager other than `but`.
        Raises Unavailable.

        A manager that hangs or is cut off may accept streams without naming a leader. So unless the node was redirected, the
        managers take turns.
        """
        last: StackdError = _no_manager_error()
        identity = self._data_dir.identity
        known = list(dict.fromkeys((*identity.managers, *self._configured)))
        turn = known.index(self._streamed_to) + 1 if self._streamed_to in known else 0
        redirected, self._redirected_to = self._redirected_to, ""
        for address in self._with_join_address((redirected, *known[turn:], *known[:turn]), but):
            self._streamed_to = address
            if address == identity.joined_at and address not in known:
                self._streamed_to = identity.joined_manager
            try:
                return await open_node_stream(address, self._material())
            except Unavailable as error:
                last = error
            if address == self._leader:
                self._leader = ""
        raise last

    async def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        """Call a unary method on the first reachable manager. Raises the manager's error, or Unavailable if none is
        reachable.
        """
        last: StackdError = _no_manager_error()
        for address in tuple(self.managers()):
            try:
                return await call_manager(address, self._material(), method, request)
            except Unavailable as error:
                last = error
        raise last

    def stream_from[Q, A](self, address: str, method: Streaming[Q, A], request: Q) -> AsyncGenerator[A]:
        """Call a streaming method on one manager."""
        return stream(address, self._material(), method, request)

    async def fetch(self, digest: str, offset: int, but: str = "") -> AsyncGenerator[ContentChunk]:
        """Yield the chunks of a blob from `offset` on, from any manager that has it. Raises Unavailable("content.nowhere"), or
        the error that interrupted the transfer.
        """
        addresses = [*self.managers(but)]
        random.shuffle(addresses)  # spread the load: hundreds of nodes may fetch the same blob at once
        request, why = FetchContentRequest(digest=digest, offset=offset), "this node has no known manager addresses"
        for address in addresses:
            has_begun = False
            try:
                async with aclosing(stream(address, self._material(), FETCH_CONTENT, request)) as pieces:
                    async for piece in pieces:
                        has_begun = True
                        yield ContentChunk(piece.data, piece.size_bytes)
                return
            except (NotFound, Unavailable) as error:
                if has_begun:
                    raise
                why = error.message
        raise Unavailable("content.nowhere", f"cannot fetch content {digest[:12]} from any manager: {why}")

    def _material(self) -> TlsMaterial:
        return self._credentials.material()


def _no_manager_error() -> Unavailable:
    return Unavailable("daemon.no_manager", "this node has no known manager addresses")
