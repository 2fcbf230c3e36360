"""Authorization of the parts of the Docker-compatible API that no RPC covers, above all the local Docker Engine.

Access to the Docker Engine equals root on this host, so only admins have it, and the grant `--exec` opens nothing here. A
connection to it ends as soon as its user loses that role.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext, suppress
from typing import TYPE_CHECKING

from stackd.api.control.docker_api import FOLLOW_DOCKER, READ_DOCKER
from stackd.api.rpc.method import AnyMethod, Caller, Empty, Streaming
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.http.messages import Hijack
from stackd.http.stream import Stream

if TYPE_CHECKING:
    from stackd.manager.auth.authorization import Authorizer

MANAGER_CHECK_SECONDS = 1.0
"""Interval at which a user's proxied connection to the Docker Engine checks that this node is still a manager. Only a manager
learns when the user's access is revoked.
"""

_ADMIN_ONLY = Streaming("Docker.Engine", Empty, Empty)
"""Stands for these requests in the authorizer, which knows only RPC methods. Nothing serves it."""


class DockerAccess:
    """The access rules of one Docker API listener. `authorizer` returns the local manager's authorizer, and raises StackdError
    while the node isn't a manager. It is None for the Unix socket, whose owner may do everything.
    """

    def __init__(self, authorizer: Callable[[], Authorizer] | None) -> None:
        self._authorizer = authorizer

    def check_user(self, caller: Caller) -> None:
        """Raise Refused("api.access.denied") unless the Docker API caller is still a user of the cluster."""
        self._check(caller, READ_DOCKER)

    def check_admin(self, caller: Caller) -> None:
        """Raise Refused("api.access.denied") unless the caller is an admin."""
        self._check(caller, _ADMIN_ONLY)

    def check_events(self, caller: Caller) -> None:
        """Raise Refused("api.access.denied") unless the caller may follow the events of the whole cluster."""
        self._check(caller, FOLLOW_DOCKER)

    def while_admin(self, caller: Caller) -> AbstractAsyncContextManager[None]:
        """Return a context manager that raises Refused("api.access.denied") as soon as the caller is not an admin."""
        return self._guard(caller, _ADMIN_ONLY)

    def guard_connection(self, caller: Caller, connection: Hijack) -> Hijack:
        """Return a connection to the Docker Engine that is closed when the caller stops being an admin. It is also closed
        when this node stops being a manager, because the node would no longer learn of a revocation.
        """
        if (authorizer := self._authorizer) is None:
            return connection
        first = authorizer()

        async def close_after_demotion(client: Stream) -> None:
            with suppress(StackdError):
                while authorizer() is first:
                    await asyncio.sleep(MANAGER_CHECK_SECONDS)
            client.close()

        async def run(client: Stream) -> None:
            watching = asyncio.create_task(close_after_demotion(client), name="manager check")
            try:
                with suppress(Refused, Unavailable):
                    async with first.guard(caller, _ADMIN_ONLY):
                        await connection.run(client)
            finally:
                watching.cancel()

        return Hijack(run)

    async def guard_events(self, caller: Caller, events: AsyncGenerator[bytes]) -> AsyncGenerator[bytes]:
        """Yield `docker events` items until the calling user is removed from the cluster or gets a less privileged role."""
        with suppress(Refused, Unavailable):
            async with aclosing(events), self._guard(caller, FOLLOW_DOCKER):
                async for event in events:
                    yield event

    def _check(self, caller: Caller, method: AnyMethod) -> None:
        if self._authorizer is not None:
            self._authorizer().check(caller, method)

    def _guard(self, caller: Caller, method: AnyMethod) -> AbstractAsyncContextManager[None]:
        return nullcontext() if self._authorizer is None else self._authorizer().guard(caller, method)
