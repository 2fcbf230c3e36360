"""A one-node Nomad cluster on a test host and its Docker Engine. It contacts nothing outside that host."""

from __future__ import annotations

import contextlib
import json
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from benchmarks.peers.cgroups import removing_new_cgroups
from tests.support.hosts.dockerd import PrivateDockerd, wait_until
from tests.support.hosts.namespaces import INTERFACE, PATH, Host


@contextlib.contextmanager
def nomad_on(host: Host, engine: PrivateDockerd, home: Path) -> Iterator[Callable[[dict[str, Any]], None]]:
    """Run a Nomad agent, and yield a function that runs a task group as the job `web` and waits for its deployment."""
    options = {"fingerprint.denylist": "env_aws,env_gce,env_azure,env_digitalocean,consul,vault", "driver.allowlist": "docker"}
    settings = {
        "data_dir": str(home / "nomad"),
        "bind_addr": host.address,
        "disable_update_check": True,
        "server": {"enabled": True, "bootstrap_expect": 1},
        "client": {"enabled": True, "network_interface": INTERFACE, "cpu_total_compute": 4000, "options": options},
        "consul": {"auto_advertise": False, "server_auto_join": False, "client_auto_join": False},
    }
    (home / "agent.json").write_text(json.dumps(settings))
    environment = {"PATH": PATH, "DOCKER_HOST": engine.url, "NOMAD_ADDR": f"http://{host.address}:4646"}

    def nomad(*arguments: str, text: str = "", check: bool = True) -> str:
        command = [*host.enter, "nomad", *arguments]
        done = subprocess.run(command, input=text, env=environment, capture_output=True, text=True, check=check, timeout=300)
        return done.stdout

    def run(group: dict[str, Any]) -> None:
        nomad("job", "run", "-json", "-", text=json.dumps({"Job": {"ID": "web", "TaskGroups": [group]}}))

    # Its PID namespace ends Nomad's helper processes with it.
    command = [*host.enter, "unshare", "--pid", "--kill-child", "--mount-proc", "nomad", "agent", "-config", "agent.json"]
    with (
        removing_new_cgroups("nomad*"),
        subprocess.Popen(command, cwd=home, env=environment, stdout=subprocess.DEVNULL) as agent,
    ):
        try:
            wait_until(lambda: " ready" in nomad("node", "status", check=False), 90, "Nomad's node did not become ready")
            yield run
        finally:
            agent.kill()
