"""Docker's system endpoints: the API version, `/_ping`, `/version`, and the part of `/info` that describes the host."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from stackd import __version__
from stackd.base.errors import Unavailable
from stackd.daemon.engine_proxy import OLDEST_API_VERSION, EngineProxy
from stackd.http.messages import HttpError, Response

MAX_API_VERSION = "1.47"
"""Docker API version that stackd reports on a node without a Docker Engine. Other nodes report their Docker Engine's
version.
"""

_OLDEST = ".".join(map(str, OLDEST_API_VERSION))

_SEMANTIC_VERSION = __version__.replace(".dev", "-dev")
"""Reported in place of Docker Engine's version on a node without one, in the same syntax."""


class SystemHandlers:
    """Describes this node to Docker clients. `engine` returns the proxy to its Docker Engine, or None if it has none."""

    def __init__(self, engine: Callable[[], EngineProxy | None]) -> None:
        self._engine = engine

    async def _engine_version(self) -> dict[str, Any]:
        """Return the Docker Engine's version info, or {} if it is unavailable, so that cluster requests still work."""
        try:
            return await engine.version() if (engine := self._engine()) is not None else {}
        except Unavailable:
            return {}

    async def check_version(self, *asked: int) -> None:
        """Raise HttpError if the Docker API version that the client asked for, as (major, minor), is unsupported. The maximum
        isn't enforced while the Docker Engine is unreachable.
        """
        word = ".".join(map(str, asked))
        if asked < OLDEST_API_VERSION:
            text = f"client version {word} is too old. Minimum supported API version is {_OLDEST}"
            raise HttpError(400, f"{text}, please upgrade your client to a newer version")
        newest = MAX_API_VERSION if self._engine() is None else (await self._engine_version()).get("ApiVersion")
        if newest and asked > tuple(map(int, newest.split("."))):
            raise HttpError(400, f"client version {word} is too new. Maximum supported API version is {newest}")

    async def with_common_headers(self, response: Response) -> Response:
        version = str((await self._engine_version()).get("ApiVersion") or MAX_API_VERSION)
        common = {"Api-Version": version, "Docker-Experimental": "false", "Ostype": "linux"}
        return Response(
            response.status, response.body, {**common, "Server": f"stackd/{__version__} (linux)", **response.headers}
        )

    def ping(self, swarm_state: str) -> Response:
        headers = {"Content-Type": "text/plain; charset=utf-8", "Builder-Version": "2", "Swarm": swarm_state}
        no_cache = {"Cache-Control": "no-cache, no-store, must-revalidate", "Pragma": "no-cache"}
        return Response(200, b"OK", {**headers, **no_cache})

    async def version(self) -> dict[str, Any]:
        data = await self._engine_version()
        machine = os.uname()
        own = {"Name": "stackd", "Version": __version__, "Details": {}}
        if not data:
            data = {"Version": _SEMANTIC_VERSION, "ApiVersion": MAX_API_VERSION, "Os": "linux", "Arch": machine.machine}
            data |= {"KernelVersion": machine.release, "Platform": {"Name": "stackd"}}
        return {**data, "MinAPIVersion": _OLDEST, "Components": [*(data.get("Components") or ()), own]}

    async def host_info(self) -> dict[str, Any]:
        """Return the Docker Engine's `/info`, or its basic fields on a node without one. Raises Unavailable."""
        if (engine := self._engine()) is not None:
            return dict(await engine.get("/info"))
        machine = os.uname()
        return {
            "ID": "",
            "Name": machine.nodename,
            "ServerVersion": _SEMANTIC_VERSION,
            "OperatingSystem": machine.sysname,
            "OSType": "linux",
            "Architecture": machine.machine,
            "KernelVersion": machine.release,
            "NCPU": os.cpu_count() or 1,
            "MemTotal": os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES"),
            "Driver": "stackd",
            "Containers": 0,
            "Images": 0,
        }
