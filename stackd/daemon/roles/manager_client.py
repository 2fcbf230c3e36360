"""How this node gets to managers: those that it knows, one after the other, until one answers.

A manager that doesn't lead names the one that does, and that one is asked first. Which managers there are is remembered on disk
(`Home`), since it is all that a worker has to start with.
"""

from __future__ import annotations

import random
from collections.abc import AsyncGenerator, Iterator
from contextlib import aclosing

from stackd.api.agent.messages import FromAgent, FromManager, Goodbye
from stackd.api.content import FETCH_CONTENT, FetchContentRequest
from stackd.api.rpc.method import A, Q, Unary
from stackd.api.rpc.stream import Stream
from stackd.api.transport.mtls import TlsMaterial
from stackd.api.transport.node_client import ask, open_node_stream, stream
from stackd.base.errors import NotFound, StackdError, Unavailable
from stackd.content.carrier import Piece
from stackd.daemon.state.credentials import Credentials
from stackd.daemon.state.data_dir import Home

ACCESS_DENIED = "api.access.denied"
"""With which a manager turns away who is no node of its cluster."""


class Reach:
    """The way to the managers of the cluster that this node is in."""

    def __init__(self, home: Home, credentials: Credentials, told: tuple[str, ...] = ()) -> None:
        """`told` are addresses that people named at the start. They stay in use beside those that managers name: as long as
        only some of the managers that have moved are known at their new places, the others are named at their old ones."""
        self._home = home
        self._told = told
        self._credentials = credentials
        self._leader = ""
        self.is_outcast = False
        """Whether the manager that answered last said that this is no node of the cluster."""

    def redirect(self, leader: str) -> None:
        """This is where the leader is ("" if nobody knows)."""
        self._leader = leader

    def dismissed(self, goodbye: Goodbye) -> None:
        """A manager serves this node no longer, and has said why and where the leader is."""
        self._leader = goodbye.leader
        self.is_outcast = goodbye.code == ACCESS_DENIED

    def welcomed(self) -> None:
        """A manager serves this node."""
        self.is_outcast = False

    def managers(self, but: str = "") -> Iterator[str]:
        """Addresses to try, without this node's own (`but`)."""
        known = dict.fromkeys((self._leader, *self._home.identity.managers, *self._told))
        return (address for address in known if address and address != but)

    async def stream(self, but: str = "") -> Stream[FromManager, FromAgent]:
        """A stream for the agent, to the first manager that answers. Raises Unavailable."""
        last: StackdError = _nobody_known()
        for address in tuple(self.managers(but)):
            try:
                return await open_node_stream(address, self._material())
            except Unavailable as error:
                last = error
            if address == self._leader:
                self._leader = ""
        raise last

    async def ask(self, method: Unary[Q, A], request: Q) -> A:
        """The answer of the cluster. Raises what it says; Unavailable if no manager can be asked."""
        last: StackdError = _nobody_known()
        for address in tuple(self.managers()):
            try:
                return await ask(address, self._material(), method, request)
            except Unavailable as error:
                last = error
        raise last

    async def fetch(self, digest: str, offset: int, but: str = "") -> AsyncGenerator[Piece]:
        """A content from an offset on, from one of the managers that have it. Raises Unavailable("content.nowhere"), and what
        breaks it off."""
        addresses = [*self.managers(but)]
        random.shuffle(addresses)  # hundreds of nodes may want the same at once
        request, why = FetchContentRequest(digest=digest, offset=offset), "this node knows no manager that it could ask"
        for address in addresses:
            has_begun = False
            try:
                async with aclosing(stream(address, self._material(), FETCH_CONTENT, request)) as pieces:
                    async for piece in pieces:
                        has_begun = True
                        yield Piece(piece.data, piece.size_bytes)
                return
            except (NotFound, Unavailable) as error:
                if has_begun:
                    raise
                why = error.message
        raise Unavailable("content.nowhere", f"no manager gives the content {digest[:12]}: {why}")

    def _material(self) -> TlsMaterial:
        return self._credentials.material()


def _nobody_known() -> Unavailable:
    return Unavailable("daemon.no_manager", "this node knows no manager that it could ask")
