"""`stackd config -f FILE`: print stack files in canonical form. The subcommands of this group manage config objects."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import Path
from typing import Any

import click
import msgspec

from stackd.base.errors import Problem, StackdError
from stackd.cli.commands.objects import config as configs
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, file_options, output_option
from stackd.cli.stack_files import read_merged_document
from stackd.cli.stack_loading import named_environment
from stackd.cli.stack_selection import SelectionError, StackSelection
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.diagnostics.report import format_summarized
from stackd.spec.docker.bodies import docker_bodies
from stackd.spec.env.interpolate import is_text
from stackd.spec.load import LoadedDocument
from stackd.spec.load_context import COMPOSE_DIALECT, COMPOSE_FORMAT, SWARM_DIALECT
from stackd.spec.nodes import Scalar
from stackd.spec.render import as_stack_file, render
from stackd.spec.stack import MountType
from stackd.spec.yaml.value import EXTENSION
from stackd.spec.yaml.writer import yaml_text


@click.group(
    invoke_without_command=True,
    epilog=example("stackd config -f stack.yaml", "stackd config -f stack.yaml -n shop -o docker", "stackd config ls"),
)
@file_options
@click.option("--git", "from_git", is_flag=True, help="Read the directory as a git source would, without the ignored files.")
@output_option("yaml", "json", "docker")
@pass_invocation
@click.pass_context
def config(ctx: click.Context, invocation: Invocation, selection: StackSelection, from_git: bool) -> None:
    """Manage configs, or print stack files in canonical form.

    With -f, merges the files in order, resolves variables, env files, anchors, `extends` and `include`, expands short syntax,
    makes paths absolute and fills in stackd's defaults. The output is an equivalent stack file; dollar signs are escaped as $$,
    except with `-o json`. `-o docker` prints the requests that `docker stack deploy` would send, and so without those defaults.
    Use `stackd validate` to check the stack for errors.
    """
    if ctx.invoked_subcommand is not None:
        return
    loaded, warnings = _read_from_git(selection) if from_git else read_merged_document(selection, invocation.environment)
    if warnings:
        click.echo(format_summarized(warnings), err=True)
    _check_folder(loaded.around.files.directory or "")
    match invocation.output:
        case "docker":
            click.echo(_indented(_bodies(loaded)))
        case "json":
            click.echo(_indented(_document(loaded)))
        case _:
            click.echo(yaml_text(_with_references(as_stack_file(_with_dialect(_document(loaded), loaded)), loaded)), nl=False)


for command in configs.config.commands.values():
    config.add_command(command)


def _read_from_git(selection: StackSelection) -> tuple[LoadedDocument, Sequence[Problem]]:
    """Return the only stack of the selected directory as a source reads it, with its warnings. Raises StackdError."""
    from stackd.cli.checkout_reading import read_checkout  # lazy import: takes 0.1 s

    if len(selection.paths) != 1 or not selection.is_plain or not Path(selection.paths[0]).is_dir():
        raise SelectionError("--git needs one directory, and no stack file option but --environment and --suffix")
    reading = read_checkout(Path(selection.paths[0]), named_environment(selection), {})
    result = reading.valid_result()
    if len(result.stacks) > 1:
        raise SelectionError(f"only one stack can be printed; {selection.paths[0]} has {len(result.stacks)} stack files")
    return reading.documents()[0], result.warnings


def _check_folder(path: str) -> None:
    """Raise StackdError if the path of the stack file's directory isn't valid text. `stackd config` has to print that path,
    because it makes the file's relative paths absolute.
    """
    if not is_text(path):
        raise StackdError(
            "source.path.bad", f"{path!a} contains characters that cannot be printed", hint="rename the directory"
        )


def _document(loaded: LoadedDocument) -> dict[str, Any]:
    return render(loaded.document, loaded.around.files.directory, loaded.around.environment)


def _with_references(value: Any, loaded: LoadedDocument) -> Any:
    """Write encrypted variables as `${NAME?}`, so that the output never deploys a placeholder as a password."""
    match value:
        case dict():
            return {name: _with_references(item, loaded) for name, item in value.items()}
        case list():
            return [_with_references(item, loaded) for item in value]
        case str():
            for variable in loaded.environment.encrypted.used_in(value):
                value = value.replace(f"${variable.placeholder}", f"${{{variable.name}?}}")
    return value


def _with_dialect(shown: dict[str, Any], loaded: LoadedDocument) -> dict[str, Any]:
    """Add what a stack under Compose's rules needs to mean the same when the output is deployed."""
    around = loaded.around
    if around.env_file_format != COMPOSE_FORMAT:
        return shown
    rules = {"dialect": around.dialect, "env_file": "" if around.dialect == COMPOSE_DIALECT else COMPOSE_FORMAT}
    shown.setdefault(EXTENSION, {}).update({key: value for key, value in rules.items() if value})
    for name, service in loaded.document.services.items() if around.dialect != SWARM_DIALECT else ():
        for index, mount in enumerate(service.volumes):
            mounts = shown["services"][name]["volumes"]
            if mount.value.type == MountType.BIND and isinstance(mount.node, Scalar):
                mounts[index] = _short_bind(mounts[index], mount.value.relabel)
    return shown


def _short_bind(mount: dict[str, Any], relabel: str) -> dict[str, Any] | str:
    """Return the equivalent of a bind mount in Compose's short syntax, which creates its folder and alone can relabel it."""
    bind = mount.get("bind", {})
    if mount["source"].endswith(".sock") or ":" in mount["source"]:
        return mount
    if not relabel:
        return mount | {"bind": bind | {"create_host_path": True}}
    options = filter(None, ("ro" if mount.get("read_only") else "", bind.get("propagation"), relabel))
    return f"{mount['source']}:{mount['target']}:{','.join(options)}"


def _bodies(loaded: LoadedDocument) -> dict[str, Any]:
    """Return the request bodies that `docker stack deploy` would send. Raises SpecErrors if the Docker CLI would reject the
    file.
    """
    problems = Problems()
    bodies = docker_bodies(loaded.written, loaded.around, loaded.sources, problems)
    problems.raise_errors()
    return dict(bodies)


def _indented(value: object) -> str:
    return msgspec.json.format(msgspec.json.encode(value), indent=2).decode()
