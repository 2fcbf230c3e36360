"""`stackd import`: stack files for what Docker runs already. Reads Docker, writes new files, changes nothing that runs."""

from __future__ import annotations

import posixpath
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path

import click
import msgspec

from stackd.base.errors import NotFound
from stackd.cli.commands.takeover.compose_file import own_file
from stackd.cli.commands.takeover.docker_cli import Docker
from stackd.cli.commands.takeover.write_files import write_stacks
from stackd.cli.core.groups import Group
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, output_option
from stackd.spec.docker.body import NAMESPACE_LABEL
from stackd.takeover import answers, containers
from stackd.takeover.compose import project_of
from stackd.takeover.swarm import stacks_of

_TO = click.option(
    "--to",
    "folder",
    required=True,
    type=click.Path(path_type=Path, file_okay=False),
    help="Folder for the files: each stack gets a folder of its own there.",
)
_DOCKER_HOST = click.option(
    "--docker-host", default="", metavar="URL", help="Docker's address (default: the one that `docker` uses)."
)


@click.group("import", cls=Group, epilog=example("stackd import swarm --to stacks/", "stackd plan -f stacks/"))
def import_() -> None:
    """Write stack files for what Docker runs already.

    Nothing that runs is changed, and no file is replaced.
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
    help="Also write what secrets hold, as tasks on this host have it: in clear, in files that only you can read.",
)
@_DOCKER_HOST
@output_option("table", "json")
@pass_invocation
def swarm(invocation: Invocation, stacks: tuple[str, ...], folder: Path, read_secrets: bool, docker_host: str) -> None:
    """Write a stack file for each stack of a Docker swarm.

    Type it on a manager of the swarm. The files deploy the same with `stackd apply` and with `docker stack deploy`. What they
    can't hold is listed, with the next step for each: values of secrets, folders of hosts, passwords in clear. Only you can
    read the files, because there may be passwords in them.
    """
    docker = Docker(invocation.environment, docker_host)
    answer = _swarm(docker)
    if read_secrets:
        answer = msgspec.structs.replace(answer, values=dict(_values(docker, answer, stacks)))
    found = tuple(stacks_of(answer, stacks))
    if missing := sorted(set(stacks) - {stack.origin for stack in found}):
        raise NotFound("cli.import.unknown", f"no stack {', '.join(missing)} in the swarm", hint="`docker stack ls` lists them")
    write_stacks(invocation, found, folder)


@import_.command(
    epilog=example("stackd import compose --to stacks/", "stackd import compose shop --to stacks/", "stackd plan -f stacks/")
)
@click.argument("project", required=False)
@_TO
@click.option("--from-containers", is_flag=True, help="Write the file anew also where Compose's own is still there.")
@_DOCKER_HOST
@output_option("table", "json")
@pass_invocation
def compose(invocation: Invocation, project: str | None, folder: Path, from_containers: bool, docker_host: str) -> None:
    """Write a stack file for each project of Docker Compose, or for PROJECT.

    Type it on the host that runs the project. A project's own file is copied, with its comments and variables, and with the
    files that it names; folders of the host get their full path. Where that file is gone, or builds its images, a new one is
    written from the containers that run. Only you can read the files, because there may be passwords in them.
    """
    engine = _engine(Docker(invocation.environment, docker_host), project)
    projects = sorted({container.project for container in engine.containers})
    if project is not None and not projects:
        raise NotFound("cli.import.unknown", f"no containers of project {project}", hint="`docker compose ls` lists projects")
    found = (project_of(engine, name) for name in projects)
    kept = (stack if from_containers else own_file(engine, stack, invocation.environment) for stack in found)
    write_stacks(invocation, tuple(kept), folder)


def _swarm(docker: Docker) -> answers.Swarm:
    """Everything about the swarm that a stack file can say."""
    names = {kind: docker.lines(kind, "ls", "--quiet") for kind in ("service", "config", "secret")}
    networks = docker.lines("network", "ls", "--quiet", "--no-trunc")
    told = {
        "services": docker.inspect("service", names["service"]),
        "configs": docker.inspect("config", names["config"]),
        "networks": docker.inspect("network", networks),
        "cluster": docker.record("info", "--format", "{{json .Swarm.Cluster}}"),
        "places": _places(docker, names["service"]),
    }
    return answers.understood(told, answers.Swarm)


def _values(docker: Docker, swarm: answers.Swarm, stacks: Collection[str]) -> Iterator[tuple[str, bytes]]:
    """What secrets hold: tasks that run here have them as files."""
    for service in swarm.services:
        container = service.spec.task_template.container_spec
        if container is None or (stacks and service.spec.labels.get(NAMESPACE_LABEL) not in stacks):
            continue
        tasks = docker.lines("ps", "--quiet", "--filter", f"label=com.docker.swarm.service.id={service.id}")
        for use in container.secrets if tasks else ():
            place = posixpath.join("/run/secrets", use.file.name if use.file is not None else use.secret_name)
            if (value := docker.content("exec", tasks[0], "cat", place)) is not None:
                yield use.secret_name, value


def _places(docker: Docker, services: Sequence[str]) -> dict[str, list[str]]:
    """The hosts on which each service runs, by its name."""
    if not services:
        return {}
    form = ("--filter", "desired-state=running", "--format", "{{.Name}} {{.Node}}")
    places: dict[str, list[str]] = {}
    for line in docker.lines("service", "ps", "--no-trunc", *form, *services):
        task, _, host = line.partition(" ")
        if host:
            places.setdefault(task.rpartition(".")[0], []).append(host)
    return places


def _engine(docker: Docker, project: str | None) -> containers.Engine:
    """The containers of one project, or of all, with their images and networks."""
    wanted = containers.PROJECT if project is None else f"{containers.PROJECT}={project}"
    filters = ("--filter", f"label={wanted}", "--filter", f"label={containers.ONE_OFF}=False")
    found = docker.inspect("container", docker.lines("ps", "--all", "--quiet", "--no-trunc", *filters))
    images = sorted({container["Image"] for container in found})
    networks = docker.inspect("network", docker.lines("network", "ls", "--quiet", "--no-trunc"))
    told = {
        "containers": found,
        "images": docker.inspect("image", images),
        "networks": {network["Name"]: network["Labels"] for network in networks},
    }
    return answers.understood(told, containers.Engine)
