"""`stackd apply`: deploy stack files manually and wait for the services to converge."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence, Set
from dataclasses import asdict, dataclass, field
from functools import partial

import click
from click.core import ParameterSource

from stackd.api.control.service import STATUS, ApplyResponse
from stackd.api.control.urls import UrlView
from stackd.api.rpc.method import Empty
from stackd.api.views import PreviewView, WarningView
from stackd.base.errors import Problem, Refused, StackdError
from stackd.base.formatting import format_short_duration
from stackd.base.time import Duration
from stackd.base.waiting import LOSS_APPROVAL
from stackd.cli.apply.origins import ALLOW_OLDER_COMMIT, allows_older_commit
from stackd.cli.apply.preparation import prepare
from stackd.cli.apply.workflow import ApplyOptions, ApplyWorkflow
from stackd.cli.ci_job import ci_job
from stackd.cli.commands.stacks.plan import plan as plan_command
from stackd.cli.commands.stacks.preview import preview_line, preview_option, previews_of
from stackd.cli.commands.takeover.in_place import InPlaceTakeover
from stackd.cli.core.confirm import ask
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import (
    example,
    file_options,
    host_option,
    in_place_option,
    output_option,
    path_arguments,
    resolve_option,
    wait_options,
)
from stackd.cli.core.shown_values import show_values_option
from stackd.cli.render.formats import document, warning_lines
from stackd.cli.render.humanize import count
from stackd.cli.render.problems import problem_lines, sentence
from stackd.cli.stack_files import StackLoadResult
from stackd.cli.stack_selection import StackSelection
from stackd.cli.wait.first_answers import await_first_answers
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.urls import deployment_warnings, fetch_urls, url_lines
from stackd.cli.wait.verdict import RolloutExpectation


@click.command(
    epilog=example(
        "stackd apply -f stacks/shop/stack.yaml",
        "stackd apply . --dry-run",
        "stackd apply -f stacks/ --timeout 5m --yes",
        "stackd apply -f compose.yaml --build",
        "stackd apply -f shop --environment preview -p shop-pr-7 --preview 3d",
    )
)
@path_arguments
@file_options
@click.option(
    "--adopt",
    is_flag=True,
    help="Take over stacks that a git source manages, or that belong to another environment or repository.",
)
@click.option(
    "--abandon-volume",
    "abandoned",
    multiple=True,
    metavar="VOLUME",
    help="Deploy even though a service gets empty storage in place of this volume or host folder. Can be repeated.",
)
@click.option(
    "--allow-older-commit",
    is_flag=True,
    help=f"Deploy even from an ancestor of the deployed commit. {ALLOW_OLDER_COMMIT}=1 does the same.",
)
@click.option(
    "--build", is_flag=True, help="Build the services that have a build section with the local Docker, and push the images."
)
@in_place_option
@click.option(
    "--on-failure",
    type=click.Choice(("keep", "revert")),
    default="keep",
    help="Keep a failed deployment, or revert each stack to its last working version. If omitted, the files decide: by "
    "default, it is reverted unless that would endanger data.",
)
@click.option(
    "--revert-group",
    type=click.Choice(("alone", "all")),
    help="Revert only the stacks that fail (the default), or all together. Overrides revert_group in .stackd.yaml.",
)
@click.option("--fail-fast", is_flag=True, help="Exit with 5 at a service's third crash. The deployment continues.")
@click.option("--retry", is_flag=True, help="Try a paused update or a failed migration again, although its file is unchanged.")
@click.option(
    "--accept-variable",
    "variables",
    multiple=True,
    metavar="NAME",
    help="After an upgrade of stackd, let a service with data take another value of this variable. Can be repeated.",
)
@preview_option
@resolve_option
@click.option("--dry-run", is_flag=True, help="Only show the changes, as `stackd plan` does.")
@show_values_option
@click.option("--yes", "-y", is_flag=True, help="Don't ask for confirmation of removals and takeovers (required in scripts).")
@wait_options
@output_option("table", "json")
@host_option
@pass_invocation
def apply(
    invocation: Invocation,
    selection: StackSelection,
    adopt: bool,
    abandoned: tuple[str, ...],
    allow_older_commit: bool,
    build: bool,
    in_place: bool,
    on_failure: str,
    revert_group: str | None,
    fail_fast: bool,
    retry: bool,
    variables: tuple[str, ...],
    preview: Duration,
    resolve_image: str | None,
    dry_run: bool,
    show_values: bool,
    yes: bool,
    detach: bool,
    timeout: Duration,
) -> None:
    """Deploy stack files and wait for them to converge.

    Asks for confirmation only before removing services or taking over stacks. Exit codes: 4 if the wait timed out; 5 if the
    rollout is paused or failed, or a task can't run; 6 if it was rolled back; 7 if another change superseded it, or a
    newer commit is deployed.
    """
    if preview and (adopt or in_place):
        raise click.UsageError("--preview cannot be combined with --adopt or --in-place")
    if show_values and not dry_run:
        raise click.UsageError("--show-values needs --dry-run")
    if fail_fast and detach:
        raise click.UsageError("--fail-fast cannot be combined with --detach, which doesn't wait")
    if (refreshes_images := resolve_image == "always") and in_place:
        raise click.UsageError("--resolve-image always cannot be combined with --in-place, which keeps the containers")
    follows_tags = resolve_image is None and not in_place
    if dry_run:
        if retry:
            raise click.UsageError("--dry-run cannot be combined with --retry")
        if build or resolve_image == "never":
            raise click.UsageError("--dry-run cannot be combined with --build or --resolve-image never")
        shared = {"adopt": adopt, "in_place": in_place, "preview": preview, "accepted_variables": variables}
        images = {"refreshes_images": refreshes_images, "follows_tags": follows_tags}
        consents = {"abandoned_volumes": abandoned, "allow_older_commit": allow_older_commit}
        context = click.get_current_context()
        context.invoke(plan_command, **asdict(selection), **shared, **images, **consents, show_values=show_values)
        return
    is_chosen = click.get_current_context().get_parameter_source("on_failure") is ParameterSource.COMMANDLINE
    job = ci_job(invocation.environment)
    options = ApplyOptions(
        adopt=adopt,
        as_written=resolve_image == "never",
        refreshes_images=refreshes_images,
        follows_tags=follows_tags,
        environment=selection.environment,
        suffix=selection.suffix,
        preview=preview,
        reverts=on_failure == "revert",
        keeps_failure=is_chosen and on_failure == "keep",
        revert_group=revert_group or "",
        fails_fast=fail_fast,
        retries=retry,
        accepted_variables=variables,
        abandoned_volumes=abandoned,
        allows_older_commit=allow_older_commit or allows_older_commit(invocation.environment),
        asks=not yes,
        waits=not detach,
        author=job.actor,
        subject=job.subject,
    )
    terminal = _Terminal(invocation)
    prepared = prepare(selection, invocation.environment, terminal, builds=build)
    started, stacks = time.monotonic(), {file.spec.name for file in prepared.files}
    with invocation.daemon() as daemon:
        response = ApplyWorkflow(
            cluster=daemon,
            user=terminal,
            follow=partial(_follow, invocation, daemon, timeout),
            options=options,
            variables=invocation.environment,
            is_local=invocation.is_local,
            find_takeover=partial(InPlaceTakeover, invocation, daemon, prepared.files, detach=detach) if in_place else None,
        ).run(prepared)
        urls = () if detach else terminal.inspect(daemon, stacks, timeout)
        previews = previews_of(daemon, stacks) if preview else ()
    warnings = (*terminal.warnings, *invocation.warnings)
    _print_result(invocation, response, previews, urls, warnings, waited=None if detach else time.monotonic() - started)


@dataclass(frozen=True, slots=True)
class _Terminal:
    """The `User` of a deployment on the command line. `warnings` collects those that were printed, for the JSON result."""

    invocation: Invocation
    warnings: list[WarningView] = field(default_factory=list)

    def note(self, text: str) -> None:
        click.echo(text, err=True)

    def progress(self, text: str) -> None:
        self.invocation.show_progress(text)

    def review(self, files: StackLoadResult) -> None:
        self.warnings.extend(map(_as_view, files.warnings))
        for line in files.notes():
            self.note(line)

    def warn(self, warnings: Sequence[WarningView]) -> None:
        self.warnings.extend(warnings)
        for line in warning_lines(warnings):
            self.note(line)

    def require_consent(self, effects: str) -> None:
        if not self.invocation.interactive:
            raise Refused("apply.confirm", effects, hint="use --yes to skip the confirmation")
        if not ask(self.invocation, f"{effects} Continue?"):
            raise Refused("apply.declined", "nothing was changed")

    def inspect(self, daemon: Daemon, stacks: Set[str], timeout: Duration) -> Sequence[UrlView]:
        """Return the URLs of converged stacks. Print why they may still not work, and the removals that wait for approval."""
        urls = fetch_urls(daemon, stacks, self.warnings.append)
        with contextlib.suppress(StackdError):  # the deployment has succeeded
            status, urls = await_first_answers(daemon, daemon.call(STATUS, Empty()), urls, timeout)
            for problem in deployment_warnings(status, stacks, urls):
                self.warnings.append(WarningView(message=sentence(problem), hint=problem.next))
                self.note(problem_lines(problem, self.invocation.now()))
            if status.held_back:
                message = f"the removal of {', '.join(status.held_back)} is {LOSS_APPROVAL.state}"
                hints = [LOSS_APPROVAL.hint(one.name) for one in status.sources if one.held_prune]
                self.warn([WarningView(message=message, hint="; ".join(hints) or "ask an admin to approve it")])
        return urls


def _follow(invocation: Invocation, daemon: Daemon, timeout: Duration, expectation: RolloutExpectation) -> None:
    try:
        invocation.warnings.extend(wait_for(daemon, create_display(invocation), expectation, timeout))
    except RolloutFailed as error:
        if expectation.repeats_failure:
            error.mark_as_old("from an earlier deployment", "the command with `--retry`")
        raise


def _as_view(problem: Problem) -> WarningView:
    place = f"{problem.position}: " if problem.position else ""
    return WarningView(message=place + problem.message, hint=problem.hint or "")


def _print_result(
    invocation: Invocation,
    response: ApplyResponse,
    previews: Sequence[PreviewView],
    urls: Sequence[UrlView],
    warnings: Sequence[WarningView],
    *,
    waited: float | None,
) -> None:
    if invocation.as_json:
        result = {
            "revision": response.revision,
            "changed": response.changed,
            "converged": waited is not None,
            "services": list(response.services),
            "urls": urls,
            **({"warnings": warnings} if warnings else {}),
            **({"previews": previews} if previews else {}),
        }
        click.echo(document("ApplyResult", result))
        return
    services = count(len(response.services), "service")
    if waited is None:
        click.echo(f"Revision {response.revision[:12]}: deploying {services}." if response.changed else "Unchanged.")
    else:
        click.echo(f"Converged: {services} in {format_short_duration(waited)}.")
    in_previews = {url for preview in previews for url in preview.urls}
    others = [one for one in urls if one.message or one.url not in in_previews]
    for line in (*url_lines(others), *map(preview_line, previews)):
        click.echo(line)
