"""A live manager with one remote user per role, who use its Docker API and its dashboard. Each is named after its role."""

from __future__ import annotations

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from types import SimpleNamespace
from typing import Any

from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import RpcRouter
from stackd.base.levels import FEATURE_LEVEL
from stackd.daemon.docker_api.router import DockerApi
from stackd.daemon.roles.base import MANAGER
from stackd.daemon.roles.dashboard_sessions import UserClient
from stackd.engine.admit.inputs import PutUser, RaiseLevel, RemoveUser
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.http.messages import Request
from stackd.http.server import serve_unix
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.auth.revocation import generation_of
from tests.support.builders.live_manager import NODE
from tests.support.fakes.docker_socket import SECONDS, DockerHost, FakeDockerEngine, with_docker


class RemoteUsers:
    """A test manager's Docker API and dashboard, as remote users reach them. `callers` has each user's credential, as issued at
    the start.
    """

    def __init__(self, host: DockerHost, engine: FakeDockerEngine, cleanup: AsyncExitStack) -> None:
        self.manager, self.engine = host.manager, engine
        self.access = Authorizer(lambda: self.manager.view)
        self.calls = RpcRouter(self.manager.handlers, access=self.access)
        self.callers: dict[str, Caller] = {}
        self._folder, self._cleanup = host.socket.parent, cleanup

    async def start(self) -> None:
        """Add the users, and serve the Docker API with a header in place of the client certificate."""
        self.manager.writer.listen(self.access.notice)
        for role in UserRole:
            await self.set_role(role.value, role)
            principal = Principal(kind=PrincipalKind.CERTIFICATE, name=role.value)
            generation = generation_of(self.manager.view.users[role.value])
            self.callers[role.value] = Caller(principal=principal, role=role, generation=generation)
        node: Any = SimpleNamespace(state=MANAGER, calls=self.calls)
        engine = f"unix://{self._folder}/engine.sock"
        api = DockerApi(lambda: node, lambda: NODE, lambda: engine, self._caller, lambda: self.access)
        await self._cleanup.enter_async_context(serve_unix(self._folder / "remote.sock", api.handle))

    def _caller(self, request: Request) -> Caller:
        return self.callers[request.head.headers["x-user"]]

    async def set_role(self, name: str, role: UserRole | None) -> None:
        """Add a user or change the role. None removes the user."""
        command = PutUser(name=name, role=role, principal=SYSTEM) if role else RemoveUser(name=name, principal=SYSTEM)
        await self.manager.submit(command)

    async def add_limited(self, limit: StackLimit) -> None:
        """Add the deployer "limited", who is limited to some stacks."""
        command = PutUser(name="limited", role=UserRole.DEPLOYER, principal=SYSTEM, limit=limit)
        await self.manager.submit(RaiseLevel(level=FEATURE_LEVEL), command)
        principal = Principal(kind=PrincipalKind.CERTIFICATE, name="limited")
        self.callers["limited"] = Caller(principal=principal, role=UserRole.DEPLOYER, limit=limit)

    def dashboard(self, name: str) -> UserClient:
        """Return the client of a new dashboard session."""
        node: Any = SimpleNamespace(calls=lambda: self.calls, writer=lambda: self.manager.writer)
        return UserClient(node, self.manager.view.users[name])

    async def open(self, name: str, request: str, body: object = None) -> tuple[int, asyncio.StreamReader]:
        """Send a Docker API request such as "GET /info". Return the status, and a reader of the response's body."""
        reader, writer = await asyncio.open_unix_connection(str(self._folder / "remote.sock"))
        self._cleanup.callback(writer.close)
        content = b"" if body is None else json.dumps(body).encode()
        writer.write(f"{request} HTTP/1.0\r\nX-User: {name}\r\nContent-Length: {len(content)}\r\n\r\n".encode() + content)
        return int((await reader.readuntil(b"\r\n\r\n")).split()[1]), reader

    async def docker(self, name: str, request: str, body: object = None) -> str:
        """Send a Docker API request that must succeed, and return the response's body."""
        status, reader = await self.open(name, request, body)
        text = (await reader.read()).decode()
        assert status < 300, text
        return text


def with_users(scenario: Callable[[RemoteUsers], Awaitable[None]], engine: FakeDockerEngine | None = None) -> None:
    """Run an async test scenario in real time, against a manager that has one remote user per role."""
    fake = engine or FakeDockerEngine()

    async def main(host: DockerHost) -> None:
        async with asyncio.timeout(SECONDS), AsyncExitStack() as cleanup:
            users = RemoteUsers(host, fake, cleanup)
            await users.start()
            await scenario(users)

    with_docker(main, fake)
