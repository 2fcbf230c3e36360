"""`stackd import repo`: prepare an existing repository for use as a git source, without changing its stack files."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from stackd.base.errors import NotFound, SpecErrors
from stackd.base.time import Instant
from stackd.cli.commands.takeover.write_files import write_new_file
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import example, output_option
from stackd.cli.render.formats import document
from stackd.cli.render.humanize import count
from stackd.spec.diagnostics.report import problem_record
from stackd.spec.load_context import COMPOSE_DIALECT, SWARM_DIALECT
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import ExternalKind
from stackd.spec.yaml.writer import yaml_text

if TYPE_CHECKING:
    from stackd.cli.commands.takeover.production_advice import Advice
    from stackd.cli.commands.takeover.shared_step import SharedStep
    from stackd.gitops.onboarding.dialects import DialectChoice
    from stackd.gitops.onboarding.stack_needs import SeededVolume, StackNeeds
    from stackd.gitops.settings.file import SourceSettings


@click.command(
    epilog=example(
        "stackd import repo .",
        "stackd import repo . -f compose.yaml -f compose.prod.yaml",
        "stackd import repo ~/homelab --dry-run -o json",
    )
)
@click.argument("folder", metavar="DIR", type=click.Path(exists=True, file_okay=False, path_type=Path))
@click.option(
    "-f",
    "--file",
    "files",
    multiple=True,
    metavar="FILE",
    help="Deploy only the stack that these files make, merged in this order. Repeatable.",
)
@click.option("--dry-run", is_flag=True, help="Print the settings instead of writing .stackd.yaml.")
@output_option("table", "json")
@pass_invocation
def repo(invocation: Invocation, folder: Path, files: tuple[str, ...], dry_run: bool) -> None:
    """Prepare a repository of Compose or Swarm files for deployment from git.

    Writes DIR/.stackd.yaml, unless it exists, and changes no other file. Says for which tool each stack was written and what it
    still needs (access to hosts, external networks, variables, secrets and files that git ignores), prints the commands that
    provide it, and checks that a new cluster would then accept the stack. Files whose use is unclear are listed and left out.
    No daemon is needed.
    """
    from stackd.cli.checkout import checkout_tree, dotenv_variables, ignored_variables, path_in_repository  # lazy: 0.1 s
    from stackd.cli.commands.takeover.production_advice import cluster_choices, production_advice
    from stackd.cli.commands.takeover.shared_step import find_shared_step
    from stackd.gitops.layout.environments import as_overlay
    from stackd.gitops.onboarding.checkout_differences import with_differences
    from stackd.gitops.onboarding.proposed_settings import dialects_of, propose_settings, settings_document
    from stackd.gitops.onboarding.stack_needs import needs_of_stacks
    from stackd.gitops.reader import StackReader
    from stackd.gitops.settings.file import SETTINGS_FILE, load_settings, read_settings
    from stackd.gitops.trees.directory import DirectoryFiles
    from stackd.launch.env_files import PRODUCTION

    tree, name, path = checkout_tree(folder), folder.resolve().name, folder / SETTINGS_FILE
    exists = path.exists() or path.is_symlink()
    given = tuple(dict.fromkeys(path_in_repository(folder, file, set(tree.paths())) for file in files))
    proposed = propose_settings(tree, name, cache(partial(dotenv_variables, folder)), given)
    proposal = settings_document(proposed.settings)
    settings, problems = load_settings(DirectoryFiles(folder)) if exists else (read_settings(yaml_text(proposal).encode()), ())
    if problems:
        raise SpecErrors(problems)
    if PRODUCTION in settings.environments:  # its variables aren't those of the checkout's .env
        settings = settings.for_environment(NamedEnvironment(PRODUCTION))
    reader = StackReader({}, settings=settings, named_environment=settings.environment)
    found, inputs = reader.read(tree, name), reader.inputs()
    used = {path for file in found.files for path in inputs[file.path]}
    doubtful = {
        path: why
        for path, why in proposed.doubtful.items()
        if path not in used and not ((overlay := as_overlay(path)) and overlay.environment in settings.environments)
    }
    left_out = {path: why for path, why in proposed.left_out.items() if path not in used}
    if not (found.files or doubtful or left_out):
        raise NotFound(
            "cli.files.none",
            f"no Compose file in {folder}",
            hint="pass the root of a git checkout; files that git ignores are not searched",
        )
    dialects = dialects_of(tree, found.files, inputs, doubtful) if exists else proposed.dialects
    stacks = needs_of_stacks(found.files, tree, settings, ignored_variables(folder, tree, found.files))
    stacks = with_differences(folder, tree, found.files, stacks)
    shared = find_shared_step(folder, stacks, settings)
    if shared is not None:
        stacks = list(map(shared.without_guesses, stacks))
    stacks = _with_refusals(stacks, invocation.now())
    stacks = [_with_wrong_dialect(one, dialects[one.file]) for one in stacks]
    if shared is not None and not exists:
        proposal["variables"] = list(shared.files)
    elif settings.top.variables:
        proposal["variables"] = list(settings.top.variables)
    if not exists and not dry_run:
        write_new_file(path, yaml_text(proposal).encode(), mode=0o644)
    without_exclude = StackReader({}, settings=replace(settings, exclude=())).read(tree, name)
    skipped = {path: without_exclude.skipped.get(path, reason) for path, reason in found.skipped.items()}  # the real reasons
    skipped |= {path: why for path, why in doubtful.items() if path in skipped}
    skipped |= left_out
    steps = list(_steps(folder, stacks, settings, shared, is_new=not exists)) if stacks else []
    waiting = [one.spec.name for one in stacks if shared is not None and one.file in shared.stacks]
    checked = [one for one in stacks if one.spec.name not in waiting]
    advice = [item for item in production_advice(folder, tree, found.files, stacks) if item.stack not in waiting]
    choices = list(cluster_choices(checked))
    if invocation.as_json:
        report = {
            "settings": proposal,
            "written": not exists and not dry_run,
            "stacks": [_record(one, dialects[one.file]) for one in stacks],
            "doubtful": [{"path": path, "reason": reason} for path, reason in doubtful.items()],
            "skipped": [{"path": path, "reason": reason} for path, reason in skipped.items()],
            "findings": [*choices, *advice],
            "commands": [command for _, commands in steps for command in commands],
        }
        click.echo(document("RepositoryImport", report))
        return
    for line in (
        *_stack_lines(checked, dialects),
        *_waiting_lines(waiting),
        *_left_out_lines(skipped, doubtful),
        *_advice_lines(choices, advice),
    ):
        click.echo(line)
    if not exists and not dry_run:
        click.echo(f"\nWrote {path} for {count(len(stacks), 'stack')}.")
    elif not exists or proposal != settings_document(settings):
        click.echo(f"\n{path} {'exists and was not changed' if exists else 'was not written'}. Proposed settings:\n")
        click.echo(yaml_text(proposal), nl=False)
    for title, commands in steps:
        click.echo("\n".join((f"\n# {title}", *commands)))


def _with_refusals(stacks: Sequence[StackNeeds], now: Instant) -> list[StackNeeds]:
    """Add to each stack's errors why a new cluster would refuse it, even after the commands that `_steps` prints."""
    from stackd.engine.state.host_policy import DATA_FOLDERS
    from stackd.gitops.onboarding.stack_needs import objects_to_create
    from stackd.manager.sources.plans.empty_cluster import EmptyCluster

    cluster = EmptyCluster(now)
    allowed = {*DATA_FOLDERS, *(entry for one in stacks for entry in one.host_access)}
    loaded = [one.stack for one in stacks if one.has_loaded and not one.errors]
    refused = cluster.refusals(loaded, created=objects_to_create(stacks), allowed=sorted(allowed))
    return [replace(one, errors=(*one.errors, refused[one.spec.name])) if one.spec.name in refused else one for one in stacks]


def _with_wrong_dialect(one: StackNeeds, choice: DialectChoice) -> StackNeeds:
    """Report it if existing settings give a Swarm stack Compose's life cycle."""
    if choice.is_guess or (choice.dialect, one.stack.dialect) != (SWARM_DIALECT, COMPOSE_DIALECT):
        return one
    difference = "with `dialect: compose`, services without a restart policy are not restarted; set `dialect: swarm`"
    return replace(one, differences=(*one.differences, difference))


def _needs(one: StackNeeds) -> dict[str, Sequence[str]]:
    return {
        "host_access": one.host_access,
        "external_networks": one.externals(ExternalKind.NETWORK),
        "external_secrets": one.externals(ExternalKind.SECRET),
        "external_configs": one.externals(ExternalKind.CONFIG),
        "variables": one.variables,
        "files_not_in_git": one.files,
        "images_to_build": [image.name for image in one.images],
        "middlewares": one.file_middlewares(),
    }


def _record(one: StackNeeds, choice: DialectChoice) -> dict[str, object]:
    volumes = [{"name": volume.name, "path": volume.path} for volume in one.volumes]
    return {
        "name": one.spec.name,
        "file": one.file,
        "files": one.paths,
        "dialect": {"name": choice.dialect, "reason": choice.reason, "guessed": choice.is_guess},
        "admitted": one.has_loaded and not one.errors,
        **_needs(one),
        "volumes": volumes,
        "differences": one.differences,
        "errors": list(map(problem_record, one.errors)),
    }


def _stack_lines(stacks: Iterable[StackNeeds], dialects: Mapping[str, DialectChoice]) -> Iterator[str]:
    for one in stacks:
        lines = [f"  {kind.replace('_', ' ')}: {', '.join(names)}" for kind, names in _needs(one).items() if names]
        lines += [
            f"  error: {error.position}: {error.message}" + (f" ({error.hint})" if error.hint else "") for error in one.errors
        ]
        if not one.stack.source_builds:
            lines += [f"  builds are off: {error.message}" for error in one.build_errors]
        lines += [f"  differs from the checkout: {difference}" for difference in one.differences]
        yield f"{one.spec.name} ({', '.join(one.paths)}){'' if lines else ': ready'}"
        choice = dialects[one.file]
        yield f"  {'probably ' if choice.is_guess else ''}written for {choice.dialect.title()}, because {choice.reason}"
        yield from lines
        if not one.has_loaded and not one.errors:
            yield "  not checked further until it has its files and variables"
        yield from (f"  {volume.path} is writable, so it becomes the volume {volume.name}" for volume in one.volumes)


def _waiting_lines(names: Sequence[str]) -> Iterator[str]:
    from stackd.cli.commands.takeover.shared_step import wrapped

    if names:
        yield f"To check {count(len(names), 'more stack')}, set the variables below, and run this command again:"
        yield from wrapped(names)


def _left_out_lines(skipped: Mapping[str, str], doubtful: Mapping[str, str]) -> Iterator[str]:
    yield from (f"skipped {path}: {reason}" for path, reason in skipped.items() if path not in doubtful)
    if doubtful:
        yield "\nLeft out, because it is unclear how they are deployed:"
        yield from (f"  {path} {reason}" for path, reason in doubtful.items())
        yield "To deploy them, add `stacks: {NAME: {files: [BASE, OVERLAY]}}` to .stackd.yaml, and run this command again."
        yield "For a single stack, remove .stackd.yaml instead, and add `-f BASE -f OVERLAY` to this command."


def _advice_lines(choices: Sequence[Advice], advice: Sequence[Advice]) -> Iterator[str]:
    if choices:
        yield "\nOn a cluster with an entry node or a public address, these stop a stack until you choose."
        yield from (f"  {item.text}" for item in choices)
    if advice:
        yield "\nFor production, consider these changes. `stackd launch` makes them for one application, in a file of its own."
        yield from (f"  {item.stack}: {item.text}" for item in advice)


def _steps(
    folder: Path, stacks: Sequence[StackNeeds], settings: SourceSettings, shared: SharedStep | None, *, is_new: bool
) -> Iterator[tuple[str, list[str]]]:
    """Yield each remaining step that the user must take to deploy the repository from git, with its shell commands."""
    from stackd.cli.commands.takeover.variable_steps import encryptions_in_place, files_to_add, variable_step
    from stackd.engine.state.host_policy import HOST, HOST_GRANTS, cluster_allow_command, outermost
    from stackd.gitops.onboarding.stack_needs import objects_to_create

    def shown(path: str) -> str:
        return shlex.quote(str(folder / path))

    shared_step = {}
    if shared is not None:
        stacks = [replace(one, variables=()) if one.file in shared.stacks else one for one in stacks]
        shared_step[shared.title(shared.files if is_new else settings.variable_files(()))] = list(shared.commands(folder))
    entries = outermost(entry for one in stacks for entry in one.host_access)
    variables_title, encryptions = variable_step(folder, stacks, settings.environment)
    files = files_to_add(stacks)
    secret_files = {path for one in stacks for path in one.secret_files}
    needs_key = secret_files or encryptions or (shared is not None and shared.secret)
    has_builds = any(stack.stack.source_builds for stack in stacks)
    git = f"git -C {shlex.quote(str(folder))}"
    deploy_title = "Deploy."
    add_source = "stackd source add NAME --git URL"
    if has_builds:
        deploy_title = _DEPLOY_WITH_BUILDS
        add_source += " --builder NODE"
    if HOST in entries:
        entries = ()  # the source's own list replaces the cluster's
        names = ", ".join(one.spec.name for one in stacks if HOST in one.host_access)
        deploy_title += f"\n# `--allow host` {HOST_GRANTS}. It is needed by {names}."
        add_source += " --allow host"
    steps = {
        "Allow the stacks this access to the nodes.": [cluster_allow_command([entry]) for entry in entries],
        "Create the external networks, configs and secrets that no stack defines.": [
            _create_command(stacks, one.kind, one.name) for one in objects_to_create(stacks)
        ],
        "Load Traefik's dynamic configuration. Routes answer 503 while their middlewares are unknown.": (
            ["stackd cluster update --middlewares FILE"] if any(one.file_middlewares() for one in stacks) else []
        ),
        "Create the cluster's key for encrypted files.": ["stackd secret keygen"] if needs_key else [],
        **shared_step,
        variables_title: encryptions,
        "Add the files that git doesn't have. Those with secrets are encrypted in place first, so keep a copy for Compose.": [
            *encryptions_in_place(folder, stacks),
            *(f"{git} add --force {shlex.quote(path)}" for path in files),
        ],
        _BUILD: [command for stack in stacks for command in _build_commands(folder, stack)],
        _COPY_DATA: [_copy_command(folder, volume) for one in stacks for volume in one.volumes],
        "Check, commit and push.": [
            f"stackd validate --git -f {shown('.')}",
            f"{git} add .stackd.yaml",
            f"{git} commit -m 'Deploy with stackd'",
            f"{git} push",
        ],
        deploy_title: [add_source, "stackd sync NAME --wait"],
    }
    return ((title, commands) for title, commands in steps.items() if commands)


_BUILD = """\
Build these images and push them, unless a pipeline does that. Builds are off for their stacks, so after each change of their
# code, repeat this and run `stackd restart STACK`. That can't be rolled back, and runs no migration. For both, set
# `build: true` in .stackd.yaml, or give each build a new tag and commit it with `stackd image set`."""

_DEPLOY_WITH_BUILDS = """\
Deploy. NODE is a node with Docker, from `stackd node ls`. It builds the images after each push. To build with your own Docker
# instead, omit --builder, and after each push run `stackd sync NAME --build --wait` in the repository."""

_COPY_DATA = """\
To bring existing data along, stop the Compose project and fill the volumes as root, on the node that will run the stack.
# A volume with data is not filled from git. Without Docker, copy to DATA_DIR/process/volumes/VOLUME/_data instead."""


def _build_commands(folder: Path, stack: StackNeeds) -> Iterator[str]:
    """Yield the commands that build a stack's images, and push each to the registry that it names, or else to the cluster."""
    from stackd.images.logins import registry_of
    from stackd.images.reference import DEFAULT_REGISTRY

    if not stack.images or stack.stack.source_builds:
        return
    files = (word for path in stack.paths for word in ("-f", str(folder / path)))
    yield shlex.join(("docker", "compose", *files, "-p", stack.spec.name, "build"))
    for image in stack.images:
        if image.compose_name != image.name:
            yield shlex.join(("docker", "tag", image.compose_name, image.name))
        if registry_of(image.name) in ("", DEFAULT_REGISTRY) or image.name in _never_pulled(stack):
            yield shlex.join(("stackd", "image", "push", image.name))
        else:
            yield shlex.join(("docker", "push", image.name))


def _never_pulled(stack: StackNeeds) -> set[str]:
    containers = (service.task.container for service in stack.spec.services)
    return {container.image for container in containers if container.pull_policy == "never"}


def _create_command(stacks: Sequence[StackNeeds], kind: ExternalKind, name: str) -> str:
    from stackd.gitops.onboarding.stack_needs import subnets_for

    if kind is not ExternalKind.NETWORK:
        return f"stackd {kind} create {shlex.quote(name)} FILE"
    options = (f" --subnet {one}{' --ipv6' if ':' in one else ''}" for one in subnets_for(stacks, name))
    return f"stackd network create {shlex.quote(name)}{''.join(options)}"


def _copy_command(folder: Path, volume: SeededVolume) -> str:
    target = f"$(docker volume inspect --format '{{{{.Mountpoint}}}}' {volume.name})"
    return f'docker volume create {volume.name} && cp -a {shlex.quote(f"{folder / volume.path}/.")} "{target}"'
