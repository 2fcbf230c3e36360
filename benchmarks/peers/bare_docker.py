"""The Docker Engine calls of a release, with no orchestrator. Any program that deploys on Docker has to wait for them."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor

from docker import APIClient

CHECK_SECONDS = 0.5
"""The pause between the health checks of a starting container: stackd's default `start_interval`."""
TIMEOUT_SECONDS = 60


class BareDocker:
    """Runs containers of one image on Docker's bridge. It stores nothing, and moves no traffic between them."""

    def __init__(self, url: str, image: str, check: str) -> None:
        self._client = APIClient(base_url=url, timeout=TIMEOUT_SECONDS)
        self._image = image
        self._check = check
        self._replicas: list[str] = []

    def create(self, replicas: int, proof_seconds: float) -> None:
        """Start all replicas at once, and wait until each has been healthy for `proof_seconds`."""
        with ThreadPoolExecutor(replicas) as pool:
            self._replicas = list(pool.map(lambda _: self._start_replica(), range(replicas)))
        time.sleep(proof_seconds)

    def release(self, batch: int) -> None:
        """Replace the replicas start-first, `batch` at a time, and wait until the old ones have exited."""
        with ThreadPoolExecutor(batch) as pool:
            self._replicas = list(pool.map(self._replace, self._replicas))

    def run_with_data(self, version: str, ports: dict[int, int]) -> None:
        """Start one container with a volume. `ports` maps its ports to those of the host."""
        host = self._client.create_host_config(binds=["data:/data"], port_bindings=ports)
        made = self._client.create_container(self._image, environment={"RELEASE": version}, ports=list(ports), host_config=host)
        self._client.start(made)

    def _replace(self, old: str) -> str:
        new = self._start_replica()
        self._client.stop(old)
        return new

    def _start_replica(self) -> str:
        container = str(self._client.create_container(self._image)["Id"])
        self._client.start(container)
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while time.monotonic() < deadline:
            time.sleep(CHECK_SECONDS)
            check = self._client.exec_create(container, ["/bin/sh", "-c", self._check])
            self._client.exec_start(check)
            if self._client.exec_inspect(check)["ExitCode"] == 0:
                return container
        raise TimeoutError(f"container {container} did not become healthy")
