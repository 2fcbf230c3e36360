"""Runs the Docker CLI against a real node's socket, with a table of all its Swarm commands."""

from __future__ import annotations

import os
import re
import shlex
import shutil
import subprocess
import time
from pathlib import Path

from tests.support.hosts.node import WAIT_SECONDS, CommandResult, RunningNode

STACK = """
version: "3.8"
services:
  web:
    image: {image}
    command: [sleep, "1000"]
    networks: [inner]
    configs: [{{source: text, target: /text}}]
    deploy: {{replicas: 2, restart_policy: {{delay: 1s}}}}
networks: {{inner: {{}}}}
configs: {{text: {{file: ./page}}}}
"""

TABLE = (
    ("version", "stackd"),
    ("info --format '{{.Swarm.LocalNodeState}} {{.Swarm.ControlAvailable}}'", "active true"),
    ("node ls", "Leader"),
    ("node inspect self --format '{{.Spec.Role}}'", "manager"),
    ("node update --label-add zone=a NODE", ""),
    ("node inspect --pretty NODE", "zone=a"),
    ("network create --driver overlay --attachable --subnet 10.99.0.0/24 front", ""),
    ("network ls --filter driver=overlay", "front"),
    ("network inspect front --format '{{(index .IPAM.Config 0).Subnet}}'", "10.99.0.0/24"),
    ("config create page FOLDER/page", ""),
    ("config ls", "page"),
    ("config inspect --pretty page", "hello"),
    ("secret create key FOLDER/page", ""),
    ("secret ls", "key"),
    ("secret inspect --pretty key", "key"),
    (
        "service create --detach --no-resolve-image --name web --replicas 2 --network front --config page --secret key "
        "--env A=1 --label tier=front --mount type=tmpfs,target=/scratch --publish 80 --update-monitor 1s "
        "--stop-grace-period 1s IMAGE sh -c 'echo started; exec sleep 1000'",
        "",
    ),
    ("service scale --detach=false web=3", "converged"),
    ("service ls --filter label=tier=front", "3/3"),
    ("service ps --filter desired-state=running web", "web.3"),
    ("service inspect --pretty web", "A=1"),
    ("service inspect web --format '{{(index .Endpoint.Ports 0).TargetPort}}'", "80"),
    ("node ps --filter name=web NODE", "web."),
    ("service logs --tail 1 web", "started"),
    ("service update --detach=false --env-add B=2 --update-parallelism 0 --limit-memory 64M web", "converged"),
    ("service inspect web --format '{{.Spec.TaskTemplate.ContainerSpec.Env}}'", "B=2"),
    ("service rollback --detach web", ""),
    ("service inspect web --format '{{.Spec.TaskTemplate.ContainerSpec.Env}}'", "[A=1]"),
    ("service rm web", "web"),
    ("stack deploy --resolve-image never -c FOLDER/stack.yml shop", "shop_web"),
    ("stack ls", "shop"),
    ("stack services shop", "shop_web"),
    ("stack ps shop", "shop_web.2"),
    ("stack rm shop", "shop_inner"),
    ("config rm page", ""),
    ("secret rm key", ""),
    ("network rm front", ""),
    ("events --since 10m --until 0s --filter type=service --format '{{.Action}} {{.Actor.Attributes.name}}'", "create web"),
)
"""Docker commands and their expected output.

IMAGE stands for an image with a shell, NODE for a cluster node, and FOLDER for the directory with the input files.
"""


def clients() -> dict[str, str]:
    """Return the path of each Docker CLI on the PATH, by version."""
    found = {}
    for program in filter(None, (shutil.which("docker", path=folder) for folder in os.get_exec_path())):
        output = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
        if version := re.match(r"Docker version (\d+\.\d+)", output):
            found[version[1]] = program
    return found


class DockerCommand:
    """The Docker CLI, pointed at a node. Calling it runs a command that must succeed, and returns the output."""

    def __init__(self, node: RunningNode, program: str = "docker") -> None:
        self._node = node
        self._program = program

    def run(self, line: str, typed: str = "") -> CommandResult:
        """Run a Docker command, with `typed` as its standard input."""
        command = [self._program, "-H", f"unix://{self._node.data}/docker.sock", *shlex.split(line)]
        environment = {**os.environ, "DOCKER_CONFIG": str(self._node.home)}
        done = subprocess.run(
            command,
            input=typed,
            capture_output=True,
            text=True,
            timeout=WAIT_SECONDS,
            check=False,
            env=environment,
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)

    def __call__(self, line: str) -> str:
        done = self.run(line)
        assert done.code == 0, f"docker {line}: {done.err}\n{self._node.report()}"
        return done.out + done.err

    def refused(self, line: str) -> str:
        done = self.run(line)
        assert done.code, f"docker {line}: {done.out}"
        return done.err


def run_all_commands(docker: DockerCommand, folder: Path, *, image: str, node: str) -> None:
    """Run every command in `TABLE`, then fail with a list of the unexpected results."""
    (folder / "page").write_text("hello")
    (folder / "stack.yml").write_text(STACK.format(image=image))
    wrong = []
    for line, seen in TABLE:
        typed = line.replace("IMAGE", image).replace("NODE", node).replace("FOLDER", str(folder))
        done = docker.run(typed)
        deadline = time.monotonic() + WAIT_SECONDS
        while line.startswith("service logs") and seen not in done.out and time.monotonic() < deadline:
            done = docker.run(typed)  # a running task may not have logged anything yet
        if done.code or seen not in done.out + done.err:
            wrong.append(f"docker {line}: {done}")
    assert not wrong, "\n".join(wrong)
