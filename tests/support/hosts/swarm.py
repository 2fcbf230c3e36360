"""A real Docker Swarm for checking that the files from `stackd import swarm` reproduce the original stack.

Its only node is drained, so no images are needed. The Docker CLI deploys the stack files.
"""

from __future__ import annotations

import json
import os
import subprocess
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from tests.support.hosts.dockerd import PrivateDockerd
from tests.support.hosts.node import STACKD
from tests.support.stack_files.official_client import read_yaml

STACK = "s"
LIMIT_SECONDS = 30.0
KINDS = ("service", "network", "config", "secret")
PREDEFINED = ("ingress", "docker_gwbridge")
LABEL = f"label=com.docker.stack.namespace={STACK}"
ABSENT = (None, "", 0, False, [], {})


class NotDeployableError(Exception):
    """The Docker CLI or the swarm rejected the stack file."""


class Swarm:
    """A Docker Swarm with a single, drained node."""

    def __init__(self, dockerd: PrivateDockerd) -> None:
        self._dockerd = dockerd
        self.url = dockerd.url
        dockerd.docker("swarm", "init", "--advertise-addr", "127.0.0.1", "--listen-addr", "127.0.0.1")
        dockerd.docker("node", "update", "--availability", "drain", dockerd.docker("node", "ls", "--quiet").strip())

    def deploy(self, file: Path) -> None:
        """Deploy a stack file with the Docker CLI, with only PATH and HOME set."""
        command = ["docker", "-H", self.url, "stack", "deploy", "--resolve-image=never", "-c", file.name, STACK]
        environment = {"PATH": os.environ["PATH"], "HOME": str(file.parent)}
        done = subprocess.run(
            command, cwd=file.parent, env=environment, capture_output=True, text=True, check=False, timeout=60
        )
        if done.returncode:
            raise NotDeployableError(" ".join(done.stderr.split())[-300:])

    def make_external(self, file: Path) -> None:
        """Create the external networks, configs and secrets that the stack file refers to."""
        command = ["docker", "stack", "config", "-c", file.name]
        environment = {"PATH": os.environ["PATH"], "HOME": str(file.parent)}
        done = subprocess.run(command, cwd=file.parent, env=environment, capture_output=True, check=False, timeout=60)
        if done.returncode:
            raise NotDeployableError(" ".join(done.stderr.decode().split())[-300:])
        shown = read_yaml(done.stdout)
        for kind in ("network", "config", "secret"):
            for key, body in (shown.get(f"{kind}s") or {}).items():
                if body and body.get("external"):
                    self._create(kind, body.get("name") or key)

    def _create(self, kind: str, name: str) -> None:
        if kind == "network":
            if name not in ("host", "bridge", "none"):
                self._dockerd.docker("network", "create", "--driver", "overlay", "--attachable", name)
        else:
            self._dockerd.docker(kind, "create", name, "-", data=b"made up")

    def supply(self, secrets: list[str]) -> None:
        """Create the secrets that an imported stack file expects, as a user would before deploying it."""
        known = set(self._dockerd.docker("secret", "ls", "--format", "{{.Name}}").split())
        for name in secrets:
            if name not in known:
                self._dockerd.docker("secret", "create", name, "-", data=b"made up")

    def stack_objects(self) -> dict[str, Any]:
        """Return the stack's objects by kind and name, with IDs replaced by names and empty values omitted."""
        found = {kind: self._inspect(kind, LABEL) for kind in ("service", "network", "config")}
        names = {one["Id"]: one["Name"] for one in self._inspect("network")}
        names |= {one["ID"]: one["Spec"]["Name"] for kind in ("config", "secret") for one in self._inspect(kind)}
        specs = {f"service {one['Spec']['Name']}": one["Spec"] for one in found["service"]}
        specs |= {f"config {one['Spec']['Name']}": one["Spec"] for one in found["config"]}
        changing = ("Id", "Created", "Peers", "Containers", "ConfigFrom", "IPAM", "Options")
        for one in found["network"]:
            specs[f"network {one['Name']}"] = {key: value for key, value in one.items() if key not in changing}
        return dict(_normalize(specs, names))

    def clear(self) -> None:
        """Remove all services, networks, configs and secrets, including external ones."""
        for kind in KINDS:
            self._remove(kind)

    def _remove(self, kind: str) -> None:
        """Remove all objects of one kind. This retries, because a network can't be removed until its services are gone."""
        deadline = time.monotonic() + LIMIT_SECONDS
        while names := self._names(kind):
            done = subprocess.run(["docker", "-H", self.url, kind, "rm", *names], capture_output=True, text=True, check=False)
            if done.returncode and time.monotonic() > deadline:
                raise TimeoutError(f"{kind}: {done.stderr}")

    def _names(self, kind: str) -> list[str]:
        scope = ("--filter", "scope=swarm") if kind == "network" else ()
        names = self._dockerd.docker(kind, "ls", *scope, "--format", "{{.Name}}").split()
        return [name for name in names if name not in PREDEFINED]

    def _inspect(self, kind: str, *filters: str) -> Any:
        chosen = [word for one in filters for word in ("--filter", one)]
        ids = self._dockerd.docker(kind, "ls", "--quiet", *chosen).split()
        return json.loads(self._dockerd.docker(kind, "inspect", *ids)) if ids else []


def _normalize(value: Any, names: dict[str, str]) -> Any:
    """Normalize a value for comparison: replace IDs by names, drop empty values and sort unordered lists."""
    if isinstance(value, dict):
        inner = ((key, _normalize(item, names)) for key, item in value.items())
        return {key: sorted(item, key=str) if key in _SETS else item for key, item in inner if item not in ABSENT}
    if isinstance(value, list):
        return [_normalize(item, names) for item in value]
    return names.get(value, value) if isinstance(value, str) else value


_SETS = ("Aliases", "Configs", "Env", "Mounts", "Networks", "Ports", "Secrets", "Ulimits", "Hosts")


def differences(before: Any, after: Any, path: str = "") -> Iterator[str]:
    if isinstance(before, dict) and isinstance(after, dict):
        for key in sorted({*before, *after}):
            yield from differences(before.get(key), after.get(key), f"{path}.{key}" if path else key)
    elif before != after:
        yield f"{path}: was {str(before)[:150]}, is {str(after)[:150]}"


def compare(swarm: Swarm, file: Path) -> list[str]:
    """Deploy a stack, import it, redeploy it from the imported file, and return the differences."""
    swarm.make_external(file)
    swarm.deploy(file)
    before = swarm.stack_objects()
    with tempfile.TemporaryDirectory() as folder:
        command = [*STACKD, "import", "swarm", "--docker-host", swarm.url, "--to", folder, "-o", "json"]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
        if done.returncode:
            return [done.stderr]
        (found,) = json.loads(done.stdout)["items"]
        swarm.clear()
        swarm.make_external(file)
        subjects = (note["subject"].split() for note in found["notes"])
        swarm.supply([name for kind, name, *_ in subjects if kind == "secret"])
        try:
            swarm.deploy(Path(found["files"][0]))
        except NotDeployableError as error:
            return [f"can't be deployed: {error}"]
        return list(differences(before, swarm.stack_objects()))
