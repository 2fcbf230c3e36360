"""The calls that a node answers, whoever makes them and through whichever door: a door says who calls and carries bytes, the
rest is the same for all.

    door (gRPC, HTTP, a test)  ->  who may  ->  the leader, or the handler of the method

Handlers are found by the method that they answer (`answers`), and know neither doors nor rights.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from typing import Any, Protocol, TypeVar, overload

from stackd.api.rpc import codec
from stackd.api.rpc.method import A, AnyMethod, Caller, Q, Streaming, Unary
from stackd.api.rpc.metrics import LEADER, Called, Metered
from stackd.base.errors import StackdError, Unavailable

S = TypeVar("S")

Handlers = dict[AnyMethod, Callable[[Any, Caller], Any]]

_ANSWERS = "_answers"
"""Attribute of a handler: its method."""


@overload
def answers(
    method: Unary[Q, A],
) -> Callable[[Callable[[S, Q, Caller], Coroutine[Any, Any, A]]], Callable[[S, Q, Caller], Coroutine[Any, Any, A]]]: ...
@overload
def answers(
    method: Streaming[Q, A],
) -> Callable[[Callable[[S, Q, Caller], AsyncIterator[A]]], Callable[[S, Q, Caller], AsyncIterator[A]]]: ...
def answers(method: AnyMethod) -> Callable[[Any], Any]:
    """Marks the handler of `method`: a coroutine, or for a stream an async generator, that takes the request and the caller."""

    def mark(handler: Any) -> Any:
        setattr(handler, _ANSWERS, method)
        return handler

    return mark


def handlers_of(*parts: object) -> Handlers:
    """All handlers that these objects have."""
    found: Handlers = {}
    for part in parts:
        for name in dir(type(part)):
            method = getattr(getattr(type(part), name), _ANSWERS, None)
            if method is not None:
                assert method not in found, f"{method.full_name} has two handlers"
                found[method] = getattr(part, name)
    return found


class Access(Protocol):
    """Who may call what."""

    def check(self, caller: Caller, method: AnyMethod) -> None:
        """Raises Refused("api.access.denied")."""
        ...

    def scope(self, caller: Caller, method: AnyMethod) -> AbstractAsyncContextManager[None]:
        """What a stream lives in; it ends the stream when the caller may have it no longer."""
        ...


class Everybody:
    """Where only those get in who may do everything."""

    def check(self, caller: Caller, method: AnyMethod) -> None:
        pass

    def scope(self, caller: Caller, method: AnyMethod) -> AbstractAsyncContextManager[None]:
        return nullcontext()


class Leader(Protocol):
    """Another manager, which answers in place of this one. Requests and answers travel as they came: either end may be newer
    than the manager between them."""

    async def call(self, method: AnyMethod, payload: bytes, caller: Caller) -> bytes: ...
    def stream(self, method: AnyMethod, payload: bytes, caller: Caller) -> AsyncGenerator[bytes]: ...


class Calls:
    """`call` and `stream` take and give records, `answer` and `answer_stream` the same in the form of the wire (`codec`)."""

    def __init__(
        self,
        handlers: Handlers,
        *,
        access: Access | None = None,
        leader: Callable[[], Leader | None] | None = None,
        otherwise: StackdError | None = None,
        called: Called | None = None,
    ) -> None:
        """`leader` says who answers what isn't `local`, None if that is this node; it raises Unavailable("manager.no_leader").
        `otherwise` is raised where there is no handler. `called` is told of each call."""
        self._handlers = handlers
        self._access = access or Everybody()
        self._leader = leader
        self._otherwise = otherwise or StackdError("api.method.unknown", "this node does not know this call")
        self._called = called

    async def call(self, method: Unary[Q, A], request: Q, caller: Caller) -> A:
        """Raises the StackdError with which the call is refused, or Unavailable."""
        answer: A = codec.decode(await self.answer(method, codec.encode(request), lambda: caller), method.response)
        return answer

    async def stream(self, method: Streaming[Q, A], request: Q, caller: Caller) -> AsyncGenerator[A]:
        """The same for a call with many answers."""
        async with aclosing(self.answer_stream(method, codec.encode(request), lambda: caller)) as payloads:
            async for payload in payloads:
                yield codec.decode(payload, method.response)

    async def answer(self, method: AnyMethod, payload: bytes, caller_of: Callable[[], Caller]) -> bytes:
        """`caller_of` may refuse: that counts as a call, too."""
        with Metered(method, self._called) as call:
            caller = caller_of()
            self._access.check(caller, method)
            if (leader := self._elsewhere(method, caller)) is not None:
                call.answered = LEADER
                return await leader.call(method, payload, caller)
            return codec.encode(await self._handler(method)(codec.decode(payload, method.request), caller))

    async def answer_stream(self, method: AnyMethod, payload: bytes, caller_of: Callable[[], Caller]) -> AsyncGenerator[bytes]:
        with Metered(method, self._called) as call:
            caller = caller_of()
            self._access.check(caller, method)
            leader = self._elsewhere(method, caller)
            async with self._access.scope(caller, method):
                if leader is not None:
                    call.answered = LEADER
                    async with aclosing(leader.stream(method, payload, caller)) as carried:
                        async for item in carried:
                            yield item
                    return
                async with aclosing(self._handler(method)(codec.decode(payload, method.request), caller)) as items:
                    async for item in items:
                        yield codec.encode(item)

    def _handler(self, method: AnyMethod) -> Callable[[Any, Caller], Any]:
        if (handler := self._handlers.get(method)) is None:
            raise self._otherwise
        return handler

    def _elsewhere(self, method: AnyMethod, caller: Caller) -> Leader | None:
        """The manager to carry a call to; None if it is answered here. One that was carried here goes no further: managers that
        don't agree who leads say so instead of passing it round."""
        leader = None if method.local or self._leader is None else self._leader()
        if leader is not None and caller.carried:
            raise Unavailable("manager.no_leader", "the managers don't agree who leads", hint="try again in a moment")
        return leader
