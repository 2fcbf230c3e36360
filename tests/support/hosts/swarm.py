"""A real swarm that runs nothing, to see whether the files of `stackd import swarm` mean what the swarm has.

Its node takes no tasks, so that no image is needed. Stack files are deployed by the official client.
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
    """The official client or the swarm refuses the file as it is."""


class Swarm:
    """A swarm of one node that takes no tasks."""

    def __init__(self, dockerd: PrivateDockerd) -> None:
        self._dockerd = dockerd
        self.url = dockerd.url
        dockerd.docker("swarm", "init", "--advertise-addr", "127.0.0.1", "--listen-addr", "127.0.0.1")
        dockerd.docker("node", "update", "--availability", "drain", dockerd.docker("node", "ls", "--quiet").strip())

    def deploy(self, file: Path) -> None:
        """Deploy a stack file as the official client does, with nothing but PATH and HOME set."""
        command = ["docker", "-H", self.url, "stack", "deploy", "--detach", "--resolve-image=never", "-c", file.name, STACK]
        environment = {"PATH": os.environ["PATH"], "HOME": str(file.parent)}
        done = subprocess.run(
            command, cwd=file.parent, env=environment, capture_output=True, text=True, check=False, timeout=60
        )
        if done.returncode:
            raise NotDeployableError(" ".join(done.stderr.split())[-300:])

    def make_external(self, file: Path) -> None:
        """Create what the file takes to be there."""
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
        """Make the secrets that an imported file takes to be there: its reader's first step."""
        known = set(self._dockerd.docker("secret", "ls", "--format", "{{.Name}}").split())
        for name in secrets:
            if name not in known:
                self._dockerd.docker("secret", "create", name, "-", data=b"made up")

    def holds(self) -> dict[str, Any]:
        """What the stack has, by kind and name, with names in place of ids and without what says nothing."""
        found = {kind: self._inspect(kind, LABEL) for kind in ("service", "network", "config")}
        names = {one["Id"]: one["Name"] for one in self._inspect("network")}
        names |= {one["ID"]: one["Spec"]["Name"] for kind in ("config", "secret") for one in self._inspect(kind)}
        specs = {f"service {one['Spec']['Name']}": one["Spec"] for one in found["service"]}
        specs |= {f"config {one['Spec']['Name']}": one["Spec"] for one in found["config"]}
        changing = ("Id", "Created", "Peers", "Containers", "ConfigFrom", "IPAM", "Options")
        for one in found["network"]:
            specs[f"network {one['Name']}"] = {key: value for key, value in one.items() if key not in changing}
        return dict(_plain(specs, names))

    def clear(self) -> None:
        """Remove everything, also what the stack had found there."""
        for kind in KINDS:
            self._remove(kind)

    def _remove(self, kind: str) -> None:
        """A network can't go before the last trace of its services has."""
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


def _plain(value: Any, names: dict[str, str]) -> Any:
    """A value in a form that can be compared: lists whose order means nothing are sorted."""
    if isinstance(value, dict):
        inner = ((key, _plain(item, names)) for key, item in value.items())
        return {key: sorted(item, key=str) if key in _SETS else item for key, item in inner if item not in ABSENT}
    if isinstance(value, list):
        return [_plain(item, names) for item in value]
    return names.get(value, value) if isinstance(value, str) else value


_SETS = ("Aliases", "Configs", "Env", "Mounts", "Networks", "Ports", "Secrets", "Ulimits", "Hosts")


def differences(before: Any, after: Any, path: str = "") -> Iterator[str]:
    if isinstance(before, dict) and isinstance(after, dict):
        for key in sorted({*before, *after}):
            yield from differences(before.get(key), after.get(key), f"{path}.{key}" if path else key)
    elif before != after:
        yield f"{path}: was {str(before)[:150]}, is {str(after)[:150]}"


def compare(swarm: Swarm, file: Path) -> list[str]:
    """What is different after the stack has been imported and deployed from the new file."""
    swarm.make_external(file)
    swarm.deploy(file)
    before = swarm.holds()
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
        return list(differences(before, swarm.holds()))
