"""Brings the two guests into the states that tests need. Each step is skipped if it is done, so any test can run alone.

node1 is the manager, and runs containers without Docker, beside a running Docker Engine. node2 is a worker that uses Docker.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any
from urllib.parse import quote

from tests.manual.pages import Page
from tests.support.images.archives import busybox_image, entry, layer
from tests.vm.guest import AS_NEIGHBOR, Guest, eventually, output_of

IMAGE = "probe:1"
WEB_SERVER = ["httpd", "-f", "-p", "80", "-h", "/www"]
"""The command of a task that answers /cgi-bin/run?SCRIPT with the script's output. That is much faster than `stackd exec`."""

_RUN = b"""#!/bin/sh
printf 'Content-Type: text/plain\\r\\n\\r\\n'
exec sh -c "$(httpd -d "$QUERY_STRING")" 2>&1
"""


def commands_in(page: str, heading: str, starting: str = "") -> str:
    """Return the first code block below a heading of a page in docs/, or the first one that starts with `starting`."""
    return next(block.text for block in Page(page).blocks if block.heading == heading and block.text.startswith(starting))


def run_in_task(address: str, port: int, script: str) -> str:
    """Run a shell script in the task behind a published port, as a neighbor of the guests."""
    curl = ("curl", "-fsS", "--noproxy", "*", "--connect-timeout", "10", "--max-time", "120")
    return output_of(*AS_NEIGHBOR, *curl, f"http://{address}:{port}/cgi-bin/run?{quote(script, safe='')}")


def service_on(guest: Guest, *, port: int = 0, deploy: dict[str, Any] | None = None, **keys: Any) -> dict[str, Any]:
    """Return a service for a stack file: a web server on one guest, unless `keys` say otherwise."""
    placement = {"placement": {"constraints": [f"node.hostname=={guest.name}"]}}
    service = {"image": IMAGE, "command": WEB_SERVER, "init": True, "x-stackd": {"executor": "container"}}
    return service | {"ports": [f"{port}:80"] if port else [], "deploy": placement | (deploy or {})} | keys


class Lab:
    def __init__(self, manager: Guest, worker: Guest, scratch: Path) -> None:
        self.manager = manager
        self.worker = worker
        self._scratch = scratch

    def start_manager(self, executor: str = "process") -> None:
        """Make node1 a cluster of its own that has the test image."""
        self._install(self.manager, f"--executor {executor}")
        if not self._has_node(self.manager):
            self.manager.stackd("cluster", "init", "--advertise-addr", self.manager.address, "--no-encrypt-traffic")
        if IMAGE not in self.manager.stackd("image", "ls", "--pushed"):
            self.manager.stackd("image", "push", "--file", self.image_archive())

    def join_worker(self) -> None:
        self._install(self.worker, "")
        if not self._has_node(self.worker):
            token = self.manager.stackd("cluster", "join-token", "worker", "--quiet")
            self.worker.stackd("cluster", "join", "--token", token, f"{self.manager.address}:2377")

    def image_archive(self) -> Path:
        path = self._scratch / "image.tar"
        path.write_bytes(busybox_image(layer(entry("www/cgi-bin/run", _RUN, mode=0o755)), name=IMAGE))
        return path

    def stack_file(self, name: str, services: dict[str, Any], **keys: Any) -> Path:
        path = self._scratch / f"{name}.yaml"
        path.write_text(json.dumps({"name": name, "services": services, **keys}))
        return path

    def deploy(self, name: str, services: dict[str, Any], **keys: Any) -> None:
        self.manager.stackd("apply", "--detach", "-f", self.stack_file(name, services, **keys))
        for service in services:
            eventually(lambda service=service: self.running_task(f"{name}_{service}"))

    def remove(self, stack: str) -> None:
        self.manager.stackd("stack", "rm", "--yes", stack)

    def tasks(self, service: str) -> list[dict[str, Any]]:
        return self.manager.json("service", "ps", service).get("items", [])

    def running_task(self, service: str) -> dict[str, Any]:
        tasks = self.tasks(service)
        running = [task for task in tasks if task["state"] == task["desired_state"] == "running"]
        assert len(running) == 1, [(task["name"], task["state"], task["error"] or task["message"]) for task in tasks]
        return running[0]

    def problems(self) -> str:
        status = self.manager.json("status")
        assert "problems" in status, status
        return "\n".join(f"{problem['what']} {problem['why']} {problem['next']}" for problem in status["problems"])

    def _install(self, guest: Guest, options: str) -> None:
        """Type the install guide, unless the service is running."""
        guest.power_on()
        guest.wait_for_boot()
        if not guest.run("command -v stackd", check=False):
            guest.run(commands_in("getting-started/install.md", "Install the package"))
        if guest.run("systemctl is-active stackd", check=False) != "active":
            guest.run(f"{commands_in('getting-started/install.md', 'Run it as a service').strip()} {options}")
        guest.wait_for_daemon()

    def _has_node(self, guest: Guest) -> bool:
        return bool(guest.run("ls /var/lib/stackd/node.json", check=False))
