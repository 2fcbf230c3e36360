"""`stackd source previews`: give each pull request of a source a preview."""

from __future__ import annotations

from typing import Any

import click
from msgspec.structs import replace

from stackd.api.control.environment_keys import ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest
from stackd.api.control.previews import PREVIEWS, SET_PREVIEWS, PreviewsRequest, PreviewsView, SetPreviewsRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from stackd.base.control_characters import escape_line
from stackd.cli.commands.objects.arguments import read_file_or_stdin
from stackd.cli.commands.objects.environment_keys import public_keys
from stackd.cli.core.confirm import confirm, will_ask, yes_option
from stackd.cli.core.invocation import Invocation, pass_invocation
from stackd.cli.core.options import SIZE, example, host_option, output_option
from stackd.cli.core.width import wrap
from stackd.cli.render.formats import document, format_details, table
from stackd.cli.wait.urls import print_warnings
from stackd.engine.state.model.cluster_file import RECOVERY
from stackd.spec.named_environment import HOST_VARIABLE
from stackd.spec.yaml.decoding import text_of


@click.command(
    epilog=example(
        "stackd source previews shop --domain 'pr-{number}.preview.example.org'",
        "stackd source previews shop",
        "stackd source previews shop --max 5 --memory 512M",
        "stackd source previews shop --off",
    )
)
@click.argument("name")
@click.option("--domain", "hosts", multiple=True, metavar="PATTERN", help="A preview's host name, with {number} (repeatable).")
@click.option("--max", "max_count", type=int, metavar="N", help="Number of previews at one time (default: 3).")
@click.option("--memory", "memory_bytes", type=SIZE, help="Default and highest memory limit of each task (default: 1G).")
@click.option("--registry", "registries", multiple=True, metavar="HOST", help="A login that they may use (repeatable).")
@click.option("--no-registries", is_flag=True, help="Let them use no registry login (default).")
@click.option("--environment", metavar="NAME", help="The environment of their overlays and variables (default: preview).")
@click.option("--key", metavar="NAME", help="The only key whose files they can decrypt (default: NAME-preview).")
@click.option("--env-file", "env_files", multiple=True, metavar="[NAME=]FILE", help="Their variables, for a launched stack.")
@click.option("--certificate", metavar="SECRET", help="Your own wildcard certificate for their host names ('' for none).")
@click.option("--forge", metavar="KIND", help="github, gitlab, gitea or forgejo, if the URL doesn't tell.")
@click.option("--token-file", metavar="FILE", help="A token for pull requests and comments (default: the source's).")
@click.option("--off", is_flag=True, help="Turn previews off, and remove them with their volumes.")
@yes_option
@output_option("table", "json")
@host_option
@pass_invocation
def previews(invocation: Invocation, /, name: str, env_files: tuple[str, ...], yes: bool, **options: Any) -> None:
    """Give each pull request a preview, or list the previews.

    Each open pull request is built and deployed with limited rights, unless it comes from a fork. It gets a comment with the
    URL, and its preview is removed when it is closed. In the checkout of a launched application, --domain also commits the
    previews' overlay and encrypted variables. Settings that you omit stay as they are.
    """
    request = _request(name, **options)
    if env_files and not request.hosts:
        raise click.UsageError("--env-file needs --domain; to change the variables later, use `stackd secret edit`")
    if request.off:
        if request != SetPreviewsRequest(source=name, off=True):
            raise click.UsageError("--off cannot be combined with settings")
        confirm(invocation, f"Remove all previews of {name}, with their volumes?", yes=yes)
    elif request.hosts or request.key or request.environment:
        _prepare(invocation, request, env_files, yes=yes)
    with invocation.daemon() as daemon:
        if request == SetPreviewsRequest(source=name):
            result = daemon.call(PREVIEWS, PreviewsRequest(source=name))
        else:
            result = daemon.call(SET_PREVIEWS, request)
    click.echo(document("Previews", result) if invocation.as_json else _format(result))
    print_warnings(result.warnings)


def _request(name: str, token_file: str | None, no_registries: bool, **settings: Any) -> SetPreviewsRequest:
    request = SetPreviewsRequest(source=name, **{key: value for key, value in settings.items() if value != ()})
    if no_registries:
        if request.registries:
            raise click.UsageError("--no-registries cannot be combined with --registry")
        request = replace(request, registries=())
    if token_file is not None:
        token = text_of(read_file_or_stdin(token_file), "replace").strip()
        if not (token and token.isascii() and token.isprintable()):
            raise click.BadParameter("the file must have the token on one line", param_hint="--token-file")
        request = replace(request, token=token)
    return request


def _prepare(invocation: Invocation, request: SetPreviewsRequest, env_files: tuple[str, ...], *, yes: bool) -> None:
    """Check the settings, create the key, and commit what a launched application lacks."""
    from stackd.cli.commands.launch.preview_files import PreviewFiles  # on demand: it imports the analysis

    with invocation.daemon() as daemon:
        settings = daemon.call(SET_PREVIEWS, replace(request, dry_run=True))
        source = next(source for source in daemon.call(SOURCES, Empty()).items if source.name == settings.source)
    files = PreviewFiles(source, settings)
    files.draft(env_files)
    if env_files and not files.variables:
        raise click.UsageError("--env-file is only for the checkout of a launched stack whose previews lack their variables")
    if not files.is_launched:
        _say(
            f"This is no checkout of a launched {source.name}, so no file is written. In the overlays for the environment "
            f"{settings.environment}, route to ${{{HOST_VARIABLE}}}. Encrypt their files with `--environment {settings.key}`."
        )
    if not files.paths:
        _create_key(invocation, settings.key)
        return
    for note in files.notes:
        _say(note)
    confirm(invocation, f"Commit {', '.join(files.paths)}, and run the code of every pull request?", yes=yes)
    if will_ask(invocation, yes=yes) and not env_files:
        files.edit(invocation)
    files.commit(invocation, _create_key(invocation, settings.key))
    _say(f"Committed {', '.join(files.paths)}. Run `git push`. A pull request gets its preview once it has this commit.")


def _create_key(invocation: Invocation, name: str) -> list[str]:
    """Create the previews' key unless it exists, and return its recipient and that of the recovery key."""
    with invocation.daemon() as daemon:
        daemon.call(ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest(name=name, only_first=True))
        keys = public_keys(daemon)
    return [key.recipient for owner in (name, RECOVERY) for key in keys[owner][:1]]


def _say(text: str) -> None:
    click.echo(wrap(escape_line(text)), err=True)


def _format(result: PreviewsView) -> str:
    if not result.hosts:
        return f"The pull requests of {result.source} get no previews. --domain turns them on."
    details = {
        "Host names": ", ".join(result.hosts),
        "Limits": f"{result.max_count} at a time, {result.memory_bytes // 1024**2} MiB for each task",
        "Environment": result.environment,
        "Key": result.key,
        "Registries": ", ".join(result.registries),
        "Certificate": result.certificate,
        "Error": result.error,
    }
    rows = [(found.source, found.branch, found.state.words, " ".join(found.urls)) for found in result.previews]
    listed = table(("PREVIEW", "BRANCH", "STATE", "URL"), rows) if rows else "No pull request has a preview now."
    return f"{format_details(details)}\n\n{listed}"
