"""Routing of RPC calls to handlers, shared by all transports. A transport only authenticates the caller and carries bytes.

    transport (gRPC, HTTP, a test)  ->  authorization  ->  the leader, or the method's handler

Handlers are registered with `@handles`, and know nothing about transports or authorization.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterator, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from typing import Any, Protocol, overload

from stackd.api.rpc import codec
from stackd.api.rpc.method import AnyMethod, Caller, Streaming, Unary
from stackd.api.rpc.metrics import LEADER, CallObserver, CallTimer
from stackd.base.errors import StackdError, Unavailable

Handlers = dict[AnyMethod, Callable[[Any, Caller], Any]]

_METHOD_ATTRIBUTE = "_answers"
"""Name of the attribute in which a handler function stores its RPC method."""


@overload
def handles[Q, A, S](
    method: Unary[Q, A],
) -> Callable[[Callable[[S, Q, Caller], Coroutine[Any, Any, A]]], Callable[[S, Q, Caller], Coroutine[Any, Any, A]]]: ...
@overload
def handles[Q, A, S](
    method: Streaming[Q, A],
) -> Callable[[Callable[[S, Q, Caller], AsyncIterator[A]]], Callable[[S, Q, Caller], AsyncIterator[A]]]: ...
def handles(method: AnyMethod) -> Callable[[Any], Any]:
    """Mark a function as the handler of `method`. It takes the request and the caller, and is a coroutine or, for a streaming
    method, an async generator.
    """

    def mark(handler: Any) -> Any:
        setattr(handler, _METHOD_ATTRIBUTE, method)
        return handler

    return mark


def handlers_of(*parts: object) -> Handlers:
    """Collect the methods of these objects that are decorated with `@handles`, keyed by the RPC that each one serves."""
    found: Handlers = {}
    for part in parts:
        for name in dir(type(part)):
            method = getattr(getattr(type(part), name), _METHOD_ATTRIBUTE, None)
            if method is not None:
                assert method not in found, f"{method.full_name} has two handlers"
                found[method] = getattr(part, name)
    return found


class Access(Protocol):
    """An authorization policy for RPC calls."""

    def check(self, caller: Caller, method: AnyMethod) -> None:
        """Raise Refused("api.access.denied") unless the caller may call the method."""
        ...

    def scope(self, caller: Caller, method: AnyMethod) -> AbstractAsyncContextManager[None]:
        """Return a context manager that ends a streaming RPC when the caller loses permission to call it."""
        ...

    def check_request(self, caller: Caller, method: AnyMethod, request: Any) -> None:
        """Raise StackdError if the request names something that the caller may not access."""
        ...

    def filter_response(self, caller: Caller, method: AnyMethod, request: Any, response: Any) -> Any:
        """Return the part of an RPC response that the caller may see. For a streaming RPC, None means that the message is not
        sent.
        """
        ...


class AllowAll:
    """An authorization policy that allows every call, for transports that only admit administrators."""

    def check(self, caller: Caller, method: AnyMethod) -> None:
        pass

    def scope(self, caller: Caller, method: AnyMethod) -> AbstractAsyncContextManager[None]:
        return nullcontext()

    def check_request(self, caller: Caller, method: AnyMethod, request: Any) -> None:
        pass

    def filter_response(self, caller: Caller, method: AnyMethod, request: Any, response: Any) -> Any:
        return response


class Leader(Protocol):
    """The leader, as a target for forwarded calls. Payloads are forwarded undecoded, because the client or the leader may be
    newer than the manager between them.
    """

    async def call(self, method: AnyMethod, payload: bytes, caller: Caller) -> bytes: ...
    def stream(self, method: AnyMethod, payload: bytes, caller: Caller) -> AsyncGenerator[bytes]: ...


class RpcRouter:
    """Authorizes RPC calls and routes them to a handler or to the leader. `call` and `stream` work with decoded messages, and
    `answer` and `answer_stream` with encoded payloads (`codec`).
    """

    def __init__(
        self,
        handlers: Handlers,
        *,
        access: Access | None = None,
        leader: Callable[[], Leader | None] | None = None,
        otherwise: StackdError | None = None,
        called: CallObserver | None = None,
    ) -> None:
        """Create an RPC router. `leader` returns the connection on which to forward calls, or None if this node is the Raft
        leader; it raises Unavailable("manager.no_leader") if there is no leader. `otherwise` is raised for a method without a
        handler. `called` receives each call's outcome and duration, for metrics.
        """
        self._handlers = handlers
        self._access = access or AllowAll()
        self._leader = leader
        self._no_handler_error = otherwise or StackdError(
            "api.method.unknown", "this node does not support the requested RPC method"
        )
        self._on_call = called

    async def call[Q, A](self, method: Unary[Q, A], request: Q, caller: Caller) -> A:
        """Call a unary method and return its response. Raises the call's StackdError, or Unavailable."""
        response: A = codec.decode(await self.answer(method, codec.encode_request(request), lambda: caller), method.response)
        return response

    async def stream[Q, A](self, method: Streaming[Q, A], request: Q, caller: Caller) -> AsyncGenerator[A]:
        """Call a streaming RPC method and yield its responses. Raises the call's StackdError, or Unavailable."""
        async with aclosing(self.answer_stream(method, codec.encode_request(request), lambda: caller)) as payloads:
            async for payload in payloads:
                yield codec.decode(payload, method.response)

    async def answer(self, method: AnyMethod, payload: bytes, caller_of: Callable[[], Caller]) -> bytes:
        """Authorize an encoded unary RPC request, run its handler or forward it to the leader, and return the encoded response.
        `caller_of` authenticates the caller; a call that fails there also counts in the metrics.
        """
        with CallTimer(method, self._on_call) as call:
            caller = caller_of()
            self._access.check(caller, method)
            if (leader := self._forward_target(method, caller)) is not None:
                call.answered = LEADER
                return await leader.call(method, payload, caller)
            handler, request = self._handler(method), self._checked_request(method, payload, caller)
            return codec.encode(self._access.filter_response(caller, method, request, await handler(request, caller)))

    async def answer_stream(self, method: AnyMethod, payload: bytes, caller_of: Callable[[], Caller]) -> AsyncGenerator[bytes]:
        with CallTimer(method, self._on_call) as call:
            caller = caller_of()
            self._access.check(caller, method)
            leader = self._forward_target(method, caller)
            async with self._access.scope(caller, method):
                if leader is not None:
                    call.answered = LEADER
                    async with aclosing(leader.stream(method, payload, caller)) as forwarded:
                        async for item in forwarded:
                            yield item
                    return
                handler, request = self._handler(method), self._checked_request(method, payload, caller)
                async with aclosing(handler(request, caller)) as items:
                    async for item in items:
                        if (visible := self._access.filter_response(caller, method, request, item)) is not None:
                            yield codec.encode(visible)

    def _checked_request(self, method: AnyMethod, payload: bytes, caller: Caller) -> Any:
        request = codec.decode(payload, method.request)
        self._access.check_request(caller, method, request)
        return request

    def _handler(self, method: AnyMethod) -> Callable[[Any, Caller], Any]:
        if (handler := self._handlers.get(method)) is None:
            raise self._no_handler_error.with_traceback(None)
        return handler

    def _forward_target(self, method: AnyMethod, caller: Caller) -> Leader | None:
        """Return the manager to forward a call to, or None to handle it locally. A call is never forwarded twice, so managers
        that disagree about the leader return an error instead of looping.
        """
        leader = None if method.local or self._leader is None else self._leader()
        if leader is not None and caller.carried:
            raise Unavailable(
                "manager.no_leader", "the managers disagree about which one is the leader", hint="try again in a moment"
            )
        return leader
