"""The default size limit of container logs. Docker's default log driver has none, so a talkative task fills the disk."""

from __future__ import annotations

import asyncio

from stackd.agent.executor.docker.engine.container_config import Body
from stackd.agent.executor.docker.engine.engine import DockerEngine, Lane

DEFAULT_LIMITS = {"max-size": "10m", "max-file": "3"}
"""The default size and number of a container's log files, the same as for tasks that run without Docker."""

_UNBOUNDED_DRIVER = "json-file"


def with_log_limits(body: Body, engine_default: Body) -> Body:
    """Return a container's create request with a size limit for its log, unless the service or the engine (`engine_default`, a
    `LogConfig`) sets one or uses another driver.
    """
    own = body["HostConfig"].get("LogConfig") or {}
    driver, options = own.get("Type") or engine_default["Type"], own.get("Config") or {}
    inherited = (engine_default.get("Config") or {}) if driver == engine_default["Type"] else {}
    if driver != _UNBOUNDED_DRIVER or "max-size" in options or "max-size" in inherited:
        return body
    log = {"Type": driver, "Config": DEFAULT_LIMITS | inherited | options}
    return {**body, "HostConfig": {**body["HostConfig"], "LogConfig": log}}


class EngineLogDefaults:
    """Finds the log driver and options that a Docker Engine gives to containers by default.

    No API reports the options, and `daemon.json` may be elsewhere or on another host. So once per connection, a container is
    created, inspected and removed without being started. Its fixed name lets the next attempt remove a leftover.
    """

    def __init__(self, engine: DockerEngine, data_id: str) -> None:
        self._engine = engine
        self._name = f"stackd-log-probe-{data_id}"
        self._lock = asyncio.Lock()
        self._known: Body | None = None

    def forget(self) -> None:
        self._known = None

    async def get(self, image: str, platform: str) -> Body:
        """Return the engine's default `LogConfig`. Raises DockerApiError, for example if `image` is missing, or TaskFault."""
        async with self._lock:
            if self._known is None:
                probe = self._engine.submit(Lane.CREATE, lambda client: client.default_log_config(self._name, image, platform))
                self._known = await asyncio.wrap_future(probe)
            return self._known
