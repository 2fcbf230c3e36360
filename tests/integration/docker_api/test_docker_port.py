"""Tests of the Docker CLI over the TLS port, with cluster user certificates and roles."""

from __future__ import annotations

import asyncio
import os
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from stackd.base.time import DAY
from stackd.daemon.clock import SystemClock
from stackd.daemon.docker_api.router import DockerApi
from stackd.daemon.listeners.docker_tls import DockerPort
from stackd.daemon.roles.base import MANAGER
from stackd.engine.admit.inputs import CreateAuthority, PutUser, RemoveUser
from stackd.engine.state.values import SYSTEM, UserRole
from stackd.http.server import serve_tcp
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.auth.issuer import Issuer, new_authority
from stackd.manager.auth.revocation import generation_of
from stackd.security.identity import NodeKey
from stackd.security.keys import Purpose
from tests.support.builders.live_manager import NODE
from tests.support.fakes.docker_socket import SECONDS, DockerHost, FakeDockerEngine, docker_host
from tests.support.hosts.node import CommandResult

pytestmark = pytest.mark.needs("docker")


async def certified(host: DockerHost, issuer: Issuer, name: str, role: UserRole, folder: Path) -> Path:
    """Create a user with this role, and return a directory for $DOCKER_CERT_PATH."""
    key, place = NodeKey.create(), folder / name
    await host.manager.submit(PutUser(name=name, role=role, principal=SYSTEM))
    place.mkdir()
    (place / "ca.pem").write_bytes(issuer.roots)
    generation = generation_of(host.manager.view.users[name])
    (place / "cert.pem").write_bytes(issuer.issue_user(key.request(), name, role, DAY, generation))
    (place / "key.pem").write_bytes(key.pem())
    return place


async def docker(port: int, certificates: Path, *arguments: str) -> CommandResult:
    environment = {**os.environ, "DOCKER_CONFIG": str(certificates), "DOCKER_CERT_PATH": str(certificates)}
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *("docker", "-H", f"tcp://127.0.0.1:{port}", "--tlsverify", *arguments), env=environment, stdout=pipe, stderr=pipe
    )
    async with asyncio.timeout(SECONDS):
        out, err = await process.communicate()
    assert process.returncode is not None
    return CommandResult(process.returncode, out.decode(), err.decode())


def test_docker_tls_port_enforces_user_roles(tmp_path: Path) -> None:
    engine = FakeDockerEngine()

    async def main() -> None:
        async with docker_host(engine) as host:
            manager, clock = host.manager, SystemClock()
            sealer = manager.key.sealer(Purpose.AUTHORITY)
            await manager.submit(CreateAuthority(authority=new_authority(sealer, "shop", clock.now()), principal=SYSTEM))
            issuer, access = Issuer(lambda: manager.view.authority, sealer, clock), Authorizer(lambda: manager.view)
            port = DockerPort(lambda: issuer, lambda: access, lambda: NODE, lambda: ("127.0.0.1",), clock)
            role: Any = SimpleNamespace(state=MANAGER, calls=manager.calls)
            address = f"unix://{host.socket.parent}/engine.sock"
            api = DockerApi(lambda: role, lambda: NODE, lambda: address, port.caller, lambda: access)
            async with serve_tcp("127.0.0.1", 0, api.handle, tls=port.context) as bound:
                viewer = await certified(host, issuer, "ann", UserRole.VIEWER, tmp_path)
                deployer = await certified(host, issuer, "ben", UserRole.DEPLOYER, tmp_path)
                admin = await certified(host, issuer, "cat", UserRole.ADMIN, tmp_path)
                create = (
                    "service",
                    "create",
                    "--detach",
                    "--no-resolve-image",
                    "--name",
                    "web",
                    "--env",
                    "KEY=secret",
                    "alpine",
                )
                assert "has the role viewer" in (await docker(bound, viewer, *create)).err
                assert (await docker(bound, deployer, *create)).code == 0
                shown = await docker(bound, viewer, "service", "inspect", "web")
                assert ("KEY=(hidden)" in shown.out, "secret" in shown.out) == (True, False)
                assert "has the role deployer" in (await docker(bound, deployer, "ps")).err
                assert "there" in (await docker(bound, admin, "ps")).out
                await manager.submit(RemoveUser(name="cat", principal=SYSTEM))
                assert "user cat does not exist" in (await docker(bound, admin, "ps")).err
                (viewer / "cert.pem").unlink()
                assert (await docker(bound, viewer, "service", "ls")).code == 1

    asyncio.run(main())


def test_docker_api_rejects_requests_from_browsers() -> None:
    async def main() -> None:
        async with docker_host(FakeDockerEngine()) as host:
            for header in ("Origin: null", "Sec-Fetch-Mode: cors"):
                assert (await host.request(f"GET /containers/json HTTP/1.1\n{header}"))[0] == 403

    asyncio.run(main())
