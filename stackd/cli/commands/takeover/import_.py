"""`stackd import`: generate stack files from running Swarm stacks and Compose projects, without changing them."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

import click
import msgspec

from stackd.base.errors import NotFound
from stackd.cli.commands.takeover.compose_file import with_original_compose_file
from stackd.cli.commands.takeover.import_repo import repo
from stackd.cli.commands.takeover.write_files import write_stacks
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, output_option
from stackd.cli.docker_cli import DockerCli
from stackd.spec.docker.body import NAMESPACE_LABEL
from stackd.takeover import container_types, swarm_types
from stackd.takeover.compose import import_project
from stackd.takeover.swarm import import_stacks

_TO = click.option(
    "--to",
    "folder",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Output directory; each stack gets its own subdirectory.",
)
_DOCKER_HOST = click.option(
    "--docker-host", default="", metavar="URL", help="Docker Engine address (default: the one that `docker` uses)."
)


@click.group("import", cls=Group, epilog=example("stackd import swarm --to stacks/", "stackd plan -f stacks/"))
def import_() -> None:
    """Import from Swarm, Compose or a Compose repository.

    Running containers are not changed, and existing files are not overwritten.
    """


@import_.command(
    epilog=example(
        "stackd import swarm --to stacks/", "stackd import swarm shop --to stacks/ --read-secrets", "stackd plan -f stacks/"
    )
)
@click.argument("stacks", nargs=-1, metavar="[STACK]...")
@_TO
@click.option(
    "--read-secrets",
    is_flag=True,
    help="Also export secret values from tasks on this host, unencrypted, to files that only you can read.",
)
@_DOCKER_HOST
@output_option("table", "json")
@pass_invocation
def swarm(invocation: Invocation, stacks: tuple[str, ...], folder: Path, read_secrets: bool, docker_host: str) -> None:
    """Generate a stack file for each stack in a swarm.

    Run this on a Swarm manager. The files work with both `stackd apply` and `docker stack deploy`. Anything that needs manual
    work is listed with a next step: secret values, host directories and plaintext passwords. Only you can read the files,
    because they may contain passwords.
    """
    docker = DockerCli(invocation.environment, docker_host)
    swarm_state = _read_swarm(docker)
    if read_secrets:
        swarm_state = msgspec.structs.replace(swarm_state, values=dict(_read_secret_values(docker, swarm_state, stacks)))
    found = tuple(import_stacks(swarm_state, stacks))
    if missing := sorted(set(stacks) - {stack.origin for stack in found}):
        raise NotFound(
            "cli.import.unknown", f"no stack {', '.join(missing)} in the swarm", hint="run `docker stack ls` to list stacks"
        )
    write_stacks(invocation, found, folder)


@import_.command(
    epilog=example("stackd import compose --to stacks/", "stackd import compose shop --to stacks/", "stackd plan -f stacks/")
)
@click.argument("project", required=False)
@_TO
@click.option(
    "--from-containers", is_flag=True, help="Generate the file from the containers even if the original Compose file exists."
)
@_DOCKER_HOST
@output_option("table", "json")
@pass_invocation
def compose(invocation: Invocation, project: str | None, folder: Path, from_containers: bool, docker_host: str) -> None:
    """Generate a stack file for PROJECT, or for each Compose project.

    Run this on the host that runs the project. The original Compose file is copied with its comments, variables and referenced
    files; host paths are made absolute. If that file is missing or builds images, a new one is generated from the running
    containers. Only you can read the files, because they may contain passwords.
    """
    engine = _read_compose_containers(DockerCli(invocation.environment, docker_host), project)
    projects = sorted({container.project for container in engine.containers})
    if project is not None and not projects:
        raise NotFound(
            "cli.import.unknown", f"no containers found for project {project}", hint="run `docker compose ls` to list projects"
        )
    found = (import_project(engine, name) for name in projects)
    kept = (stack if from_containers else with_original_compose_file(engine, stack, invocation.environment) for stack in found)
    write_stacks(invocation, tuple(kept), folder)


import_.add_command(repo)


def _read_swarm(docker: DockerCli) -> swarm_types.Swarm:
    """Read the swarm's services, configs, networks and task placement through the `docker` CLI."""
    names = {kind: docker.lines(kind, "ls", "--quiet") for kind in ("service", "config", "secret")}
    networks = docker.lines("network", "ls", "--quiet", "--no-trunc")
    data = {
        "services": docker.inspect("service", names["service"]),
        "configs": docker.inspect("config", names["config"]),
        "networks": docker.inspect("network", networks),
        "cluster": docker.record("info", "--format", "{{json .Swarm.Cluster}}"),
        "places": _read_placement(docker, names["service"]),
    }
    return swarm_types.decode_response(data, swarm_types.Swarm)


def _read_secret_values(docker: DockerCli, swarm: swarm_types.Swarm, stacks: Collection[str]) -> Iterator[tuple[str, bytes]]:
    """Yield the name and value of each secret that can be read from a task running on this host."""
    for service in swarm.services:
        container = service.spec.task_template.container_spec
        if container is None or (stacks and service.spec.labels.get(NAMESPACE_LABEL) not in stacks):
            continue
        tasks = docker.lines("ps", "--quiet", "--filter", f"label=com.docker.swarm.service.id={service.id}")
        for use in container.secrets if tasks else ():
            path = posixpath.join("/run/secrets", use.file.name if use.file is not None else use.name)
            if (value := docker.content("exec", tasks[0], "cat", path)) is not None:
                yield use.name, value


def _read_placement(docker: DockerCli, services: Sequence[str]) -> dict[str, list[str]]:
    """Return the hosts that run each Swarm service, by service name."""
    if not services:
        return {}
    form = ("--filter", "desired-state=running", "--format", "{{.Name}} {{.Node}}")
    hosts: dict[str, list[str]] = {}
    for line in docker.lines("service", "ps", "--no-trunc", *form, *services):
        task, _, host = line.partition(" ")
        if host:
            hosts.setdefault(task.rpartition(".")[0], []).append(host)
    return hosts


def _read_compose_containers(docker: DockerCli, project: str | None) -> container_types.Engine:
    """Read the containers, images and networks of one Compose project, or of all projects if `project` is None."""
    wanted = container_types.PROJECT if project is None else f"{container_types.PROJECT}={project}"
    filters = ("--filter", f"label={wanted}", "--filter", f"label={container_types.ONE_OFF}=False")
    found = docker.inspect("container", docker.lines("ps", "--all", "--quiet", "--no-trunc", *filters))
    images = sorted({container["Image"] for container in found})
    networks = docker.inspect("network", docker.lines("network", "ls", "--quiet", "--no-trunc"))
    data = {
        "containers": found,
        "images": docker.inspect("image", images),
        "networks": {network["Name"]: network["Labels"] for network in networks},
    }
    return swarm_types.decode_response(data, container_types.Engine)
