"""`stackd service create` and `stackd service update`, with Docker-compatible options."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import click
import msgspec

from stackd.api.control.docker_api import READ_DOCKER, WRITE_DOCKER, DockerRequest
from stackd.api.control.service import APPLY, SERVICES, UPDATE, ApplyRequest, ListRequest, UpdateRequest
from stackd.api.views import ServiceView
from stackd.base.errors import Refused
from stackd.base.time import Duration
from stackd.cli.commands.services.option_table import (
    DockerStyleCommand,
    apply_options,
    create_options,
    has_options,
    update_options,
)
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import RejectedOption, example, host_option, override_option, wait_options
from stackd.cli.render.results import result_option
from stackd.cli.targets import Needs, complete_target, resolving
from stackd.cli.wait.service_change import change_services

_REGISTRY_AUTH_HINT = "not needed; run `stackd registry login HOST` to log in all nodes"
_MAX_CONCURRENT_HINT = "not supported; all tasks of a job start at once"
_MODES = ("replicated", "global", "replicated-job", "global-job")

_LOGIN = click.option(
    "--with-registry-auth", is_flag=True, hidden=True, expose_value=False, callback=RejectedOption(_REGISTRY_AUTH_HINT)
)
_QUIET = click.option("-q", "--quiet", is_flag=True, help="Suppress progress output.")
_NO_RESOLVE_IMAGE = click.option(
    "--no-resolve-image", is_flag=True, help="Don't query the registry to resolve the image tag to a digest."
)


@click.command(
    cls=DockerStyleCommand,
    context_settings={"allow_interspersed_args": False},
    epilog=example(
        "stackd service create --name web --replicas 2 --publish 8080:80 nginx:1.27",
        "stackd service create --name hello alpine ping example.org",
        "stackd service create --name web --print-stack nginx:1.27 > web.yaml",
    ),
)
@click.argument("image")
@click.argument("command", nargs=-1, type=click.UNPROCESSED, metavar="[COMMAND] [ARG]...")
@click.option("--name", metavar="NAME", help="Name of the service and its stack (default: the image name).")
@click.option("--replicas", type=click.IntRange(min=0), help="Number of tasks, or of completions for a job.")
@click.option("--mode", type=click.Choice(_MODES), default="replicated", show_default=True, help="Service mode.")
@create_options
@click.option(
    "--env-file", "env_files", multiple=True, metavar="FILE", help="Read environment variables from a file (repeatable)."
)
@click.option("--print-stack", is_flag=True, help="Print the equivalent stack file instead of creating the service.")
@_LOGIN
@click.option("--max-concurrent", hidden=True, expose_value=False, callback=RejectedOption(_MAX_CONCURRENT_HINT))
@_NO_RESOLVE_IMAGE
@_QUIET
@wait_options
@result_option
@host_option
@pass_invocation
def create(
    invocation: Invocation,
    /,
    image: str,
    command: tuple[str, ...],
    name: str | None,
    replicas: int | None,
    mode: str,
    env_files: tuple[str, ...],
    print_stack: bool,
    no_resolve_image: bool,
    quiet: bool,
    detach: bool,
    timeout: Duration,
    **said: Any,
) -> None:
    """Create a service, like `docker service create`.

    The service gets its own stack with the same name. Use --print-stack to get the equivalent stack file, which you can commit
    to git. Deploying that file doesn't change the running service.
    """
    from stackd.cli.commands.services.implicit_stack import (
        default_service_name,  # lazy import: the stack file loader is slow to import
        parse_stack,
        stack_text,
    )

    if replicas is not None and mode.startswith("global"):
        raise click.UsageError(f"--replicas cannot be used with a {mode} service, which runs one task on every node")
    name = name or default_service_name(image)
    said["env"] = (*_read_env_files(env_files), *_fill_from_environment(said["env"], invocation))
    spec = {
        "Name": name,
        "TaskTemplate": {"ContainerSpec": {"Image": image, "Args": list(command)}},
        "Mode": _mode(mode, replicas),
        **{key: {"Parallelism": 1} for key in ("UpdateConfig", "RollbackConfig")},
    }
    text, file = stack_text(apply_options(spec, said)), f"{name}.yaml"
    if print_stack:
        click.echo(text, nl=False)
        return
    stack = parse_stack(text, file)

    def change(daemon: Daemon) -> Sequence[ServiceView]:
        response = daemon.call(APPLY, ApplyRequest(stacks=(stack,), files=(file,), alone=True, as_written=no_resolve_image))
        return daemon.call(SERVICES, ListRequest(names=response.services)).items

    change_services(
        invocation, (name,), change, detach=detach, timeout=timeout, quiet=quiet, resolves_image=not no_resolve_image
    )


def _mode(mode: str, replicas: int | None) -> dict[str, Any]:
    match mode:
        case "global":
            return {"Global": {}}
        case "global-job":
            return {"GlobalJob": {}}
        case "replicated-job":
            return {"ReplicatedJob": {"TotalCompletions": 1 if replicas is None else replicas}}
        case _:
            return {"Replicated": {"Replicas": 1 if replicas is None else replicas}}


def _read_env_files(paths: Sequence[str]) -> list[str]:
    """Read `KEY=VALUE` entries from env files, using Docker's syntax."""
    from stackd.cli.commands.services.env_file import read_env_file

    return [f"{name}={value}" for path in paths for name, value in read_env_file(Path(path)).items()]


def _fill_from_environment(entries: Sequence[str], invocation: Invocation) -> list[str]:
    """Fill in `--env` entries that have no value from the CLI's environment. Drop those that aren't set there."""
    environment = invocation.environment
    return [
        entry if "=" in entry else f"{entry}={environment[entry]}" for entry in entries if "=" in entry or entry in environment
    ]


@click.command(
    cls=DockerStyleCommand,
    epilog=example(
        "stackd service update hello_web --image python:3.12-alpine",
        "stackd service update hello_web --publish-add 8081:80 --limit-memory 256M",
        "stackd service update hello_web --force",
    ),
)
@click.argument("name", shell_complete=complete_target)
@click.option("--image", metavar="IMAGE", help="Service image.")
@click.option("--args", metavar="COMMAND", help="Service command arguments.")
@click.option("--replicas", type=click.IntRange(min=0), help="Number of tasks.")
@click.option(
    "--max-concurrent", type=click.IntRange(min=0), help="Maximum number of job tasks to run at once (0 for no limit)."
)
@click.option("--env-add", multiple=True, metavar="KEY=VALUE", help="Set an environment variable (repeatable).")
@click.option("--env-rm", multiple=True, metavar="KEY", help="Remove an environment variable (repeatable).")
@click.option(
    "--disposable-add", multiple=True, metavar="PATH", help="Let the files at a path in the container be lost (repeatable)."
)
@click.option("--disposable-rm", multiple=True, metavar="PATH", help="Remove a disposable path (repeatable).")
@click.option("--update-parallelism", type=click.IntRange(min=0), help="Maximum number of tasks to update at once (0 for all).")
@click.option(
    "--update-order",
    type=click.Choice(("stop-first", "start-first")),
    help="Stop the old task first, or start the new task first.",
)
@click.option("--force", is_flag=True, help="Replace all tasks even if nothing has changed.")
@update_options("env-add", "env-rm", "update-parallelism", "update-order")
@_LOGIN
@_NO_RESOLVE_IMAGE
@_QUIET
@click.option(
    "--rollback",
    is_flag=True,
    hidden=True,
    expose_value=False,
    callback=RejectedOption("not supported; use `stackd service rollback NAME`"),
)
@override_option
@wait_options
@result_option
@host_option
@resolving(Needs.EXACT_SERVICE, "name")
@pass_invocation
def update(
    invocation: Invocation,
    /,
    name: str,
    image: str | None,
    args: str | None,
    replicas: int | None,
    max_concurrent: int | None,
    env_add: tuple[str, ...],
    env_rm: tuple[str, ...],
    disposable_add: tuple[str, ...],
    disposable_rm: tuple[str, ...],
    update_parallelism: int | None,
    update_order: str | None,
    force: bool,
    no_resolve_image: bool,
    quiet: bool,
    override: bool,
    detach: bool,
    timeout: Duration,
    **said: Any,
) -> None:
    """Update a service and wait for the rollout.

    Takes the same options as `docker service update`. Settings that you don't specify are unchanged.
    """
    request = UpdateRequest(
        name=name,
        image=image,
        env_add=_assignments(env_add),
        env_remove=env_rm,
        parallelism=update_parallelism,
        order=update_order,
        force=force,
        override=override,
        as_written=no_resolve_image,
        disposable_add=disposable_add,
        disposable_remove=disposable_rm,
    )
    resolves = image is not None and not no_resolve_image
    if has_options(said) or any(value is not None for value in (args, replicas, max_concurrent)):
        said |= {"env_add": env_add, "env_rm": env_rm, "update_order": update_order}
        said["update_parallelism"] = None if update_parallelism is None else str(update_parallelism)

        def edit(spec: dict[str, Any]) -> dict[str, Any]:
            changed = _apply_extra_options(apply_options(spec, said), image=image, args=args, replicas=replicas, force=force)
            if max_concurrent is not None:
                changed["Mode"] = _with_max_concurrent(changed["Mode"], max_concurrent)
            return changed

        def change(daemon: Daemon) -> list[ServiceView]:
            return [_update_via_docker_api(daemon, request, edit, resolves=resolves)]

        change_services(
            invocation, (name,), change, detach=detach, timeout=timeout, quiet=quiet, resolves_image=resolves, takes_builds=True
        )
        return
    if request == UpdateRequest(name=name, override=override, as_written=no_resolve_image):
        raise click.UsageError("nothing to update: specify --image, --env-add, --env-rm, --update-... or --force")
    change_services(
        invocation,
        (name,),
        lambda daemon: [daemon.call(UPDATE, request)],
        detach=detach,
        timeout=timeout,
        quiet=quiet,
        resolves_image=resolves,
        takes_builds=True,
    )


def _with_max_concurrent(mode: dict[str, Any], runs: int) -> dict[str, Any]:
    """Return a replicated job's mode with MaxConcurrent set to `runs`; 0 means all completions at once."""
    if (job := mode.get("ReplicatedJob")) is None:
        raise click.UsageError("--max-concurrent can only be used with a replicated job")
    return {"ReplicatedJob": {**job, "MaxConcurrent": runs or job["TotalCompletions"]}}


def _assignments(entries: tuple[str, ...]) -> tuple[str, ...]:
    for entry in entries:
        if not entry.partition("=")[0] or "=" not in entry:
            raise click.UsageError(f"--env-add: {entry!r} is not of the form KEY=VALUE")
    return entries


def _apply_extra_options(
    spec: dict[str, Any], *, image: str | None, args: str | None, replicas: int | None, force: bool
) -> dict[str, Any]:
    """Apply the `--image`, `--args`, `--replicas` and `--force` options of `service update` to `spec`, a service spec in
    Docker's JSON format, and return it.
    """
    from stackd.spec.syntax.shorthand import command

    task, mode = spec["TaskTemplate"], spec["Mode"]
    if image is not None:
        task["ContainerSpec"]["Image"] = image
    if args is not None:
        task["ContainerSpec"]["Args"] = list(command(args))
    if force:
        task["ForceUpdate"] = task.get("ForceUpdate", 0) + 1
    if replicas is not None:
        if "Replicated" not in mode and "ReplicatedJob" not in mode:
            raise click.UsageError("--replicas cannot be used with a global service, which runs one task on every node")
        kind, key = ("Replicated", "Replicas") if "Replicated" in mode else ("ReplicatedJob", "TotalCompletions")
        mode[kind] = {**mode[kind], key: replicas}
    return spec


def _update_via_docker_api(
    daemon: Daemon, update: UpdateRequest, edit: Callable[[dict[str, Any]], dict[str, Any]], *, resolves: bool
) -> ServiceView:
    """Update a service as Docker clients do: read its spec in Docker's JSON format, pass it through `edit` and send it back.
    stackd-specific settings, which that format can't express, are preserved.
    """
    current = _call_docker_api(
        daemon, DockerRequest(method="GET", path=("services", update.name), query={"insertDefaults": "true"})
    )
    networks = {one["Id"]: one["Name"] for one in _call_docker_api(daemon, DockerRequest(method="GET", path=("networks",)))}
    for one in current["Spec"]["TaskTemplate"].get("Networks", ()):
        one["Target"] = networks.get(one["Target"], one["Target"])
    body = msgspec.json.encode(edit(current["Spec"]))
    version = {"version": str(current["Version"]["Index"])}
    path = ("services", current["ID"], "update")
    request = DockerRequest(
        method="POST",
        path=path,
        query=version,
        body=body,
        override=update.override,
        as_written=update.as_written,
        resolves_again=resolves,
        disposable_add=update.disposable_add,
        disposable_remove=update.disposable_remove,
    )
    _call_docker_api(daemon, request)
    return daemon.call(SERVICES, ListRequest(service=current["ID"])).items[0]


def _call_docker_api(daemon: Daemon, request: DockerRequest) -> Any:
    """Send a Docker API request and return the decoded JSON response. Raises Refused("service.refused") for an error status."""
    response = daemon.call(READ_DOCKER if request.method == "GET" else WRITE_DOCKER, request)
    decoded = msgspec.json.decode(response.body) if response.body else None
    if response.status >= 400:
        raise Refused(
            "service.refused",
            decoded["message"] if isinstance(decoded, dict) else f"request failed with status {response.status}",
        )
    return decoded
