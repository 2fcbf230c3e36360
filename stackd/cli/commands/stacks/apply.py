"""`stackd apply`: deploy stack files manually and wait for the services to converge."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Sequence, Set
from contextlib import nullcontext
from dataclasses import asdict

import click

from stackd.api.control.service import (
    APPLY,
    SERVICES,
    STACKS,
    STATUS,
    ApplyRequest,
    ApplyResponse,
    ListRequest,
    PlanRequest,
)
from stackd.api.control.urls import UrlView
from stackd.api.environments import PreviewView
from stackd.api.rpc.method import Empty
from stackd.api.views import PlanView
from stackd.base.errors import Refused, StackdError
from stackd.base.formatting import format_short_duration
from stackd.base.time import Duration
from stackd.cli.ci_job import ci_job
from stackd.cli.commands.stacks.build import build_images, push_images
from stackd.cli.commands.stacks.plan import plan as plan_command
from stackd.cli.commands.stacks.preview import preview_line, preview_option, previews_of, request_plan
from stackd.cli.commands.stacks.project_files import ProjectFiles
from stackd.cli.commands.takeover.from_compose import containers_in_place, in_place_lines, offer_containers, replaced_names
from stackd.cli.commands.takeover.from_swarm import SwarmMigration
from stackd.cli.core.confirm import ask, confirm
from stackd.cli.core.invocation import Daemon, Invocation, pass_invocation
from stackd.cli.core.options import (
    StackSelection,
    example,
    file_options,
    host_option,
    in_place_option,
    output_option,
    path_arguments,
    resolve_option,
    wait_options,
)
from stackd.cli.render.formats import document, warning_lines
from stackd.cli.render.humanize import count
from stackd.cli.render.plan import refusal_error, summary
from stackd.cli.render.problems import problem_lines
from stackd.cli.stack_files import StackFile, read_stacks
from stackd.cli.wait.progress import create_display
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.urls import deployment_warnings, fetch_urls, url_lines
from stackd.cli.wait.verdict import RolloutExpectation, refusals_of, rollouts_of
from stackd.spec.key_positions import key_positions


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
    "--adopt", is_flag=True, help="Take over stacks that a git source manages, or that belong to another environment."
)
@click.option(
    "--build", is_flag=True, help="Build the services that have a build section with the local Docker, and push the images."
)
@in_place_option
@click.option(
    "--on-failure",
    type=click.Choice(("keep", "revert")),
    default="keep",
    help="Keep a failed deployment (default), or revert each stack to its last successfully deployed version.",
)
@click.option("--fail-fast", is_flag=True, help="Exit with 5 at a service's third crash. The deployment continues.")
@preview_option
@resolve_option
@click.option("--dry-run", is_flag=True, help="Only show the changes, as `stackd plan` does.")
@click.option("--yes", "-y", is_flag=True, help="Don't ask for confirmation of removals and takeovers (required in scripts).")
@wait_options
@output_option("table", "json")
@host_option
@pass_invocation
def apply(
    invocation: Invocation,
    selection: StackSelection,
    adopt: bool,
    build: bool,
    in_place: bool,
    on_failure: str,
    fail_fast: bool,
    preview: Duration,
    resolve_image: str,
    dry_run: bool,
    yes: bool,
    detach: bool,
    timeout: Duration,
) -> None:
    """Deploy stack files and wait for them to converge.

    Asks for confirmation only before removing services or taking over stacks. Exit codes: 4 if the wait timed out; 5 if the
    rollout is paused or failed, or a task can't run; 6 if it was rolled back; 7 if another change superseded it.
    """
    if preview and (adopt or in_place):
        raise click.UsageError("--preview cannot be combined with --adopt or --in-place")
    if fail_fast and detach:
        raise click.UsageError("--fail-fast cannot be combined with --detach, which doesn't wait")
    if (refreshes_images := resolve_image == "always") and in_place:
        raise click.UsageError("--resolve-image always cannot be combined with --in-place, which keeps the containers")
    if dry_run:
        if build or resolve_image == "never":
            raise click.UsageError("--dry-run cannot be combined with --build or --resolve-image never")
        options = {"adopt": adopt, "in_place": in_place, "preview": preview, "refreshes_images": refreshes_images}
        click.get_current_context().invoke(plan_command, **asdict(selection), **options)
        return
    files = read_stacks(selection, invocation.environment, builds=build)
    files, images = build_images(invocation, files) if build else (files, ())
    started, stacks = time.monotonic(), {file.spec.name for file in files}
    urls: Sequence[UrlView] = ()
    with invocation.daemon() as daemon:
        push_images(invocation, daemon, images)
        project = ProjectFiles(invocation, daemon, files)
        files = files if in_place else tuple(map(project.pack, files))  # containers that are taken over keep their mounts
        plan_request = PlanRequest(
            stacks=tuple(file.spec for file in files),
            files=tuple(file.path for file in files),
            adopt=adopt,
            brief=True,
            as_written=in_place or resolve_image == "never",
            refreshes_images=refreshes_images,
            environment=selection.environment,
            suffix=selection.suffix,
            preview_ns=preview,
        )
        plan = project.annotate(_plan(daemon, files, plan_request))
        containers = containers_in_place(daemon, files, plan) if in_place else ()
        migration = SwarmMigration(daemon, files) if in_place else None
        if migration and detach:
            raise click.UsageError(
                "--detach cannot be used when migrating from Swarm, because this command performs the handover"
            )
        present = (*containers, *(migration.containers if migration else ()))
        for line in in_place_lines(present, invocation.now()):
            click.echo(line, err=True)
        for line in (
            *warning_lines(plan.warnings),
            *(f"{one.name}: {one.moved_tag}" for one in plan.services if one.moved_tag),
        ):
            click.echo(line, err=True)
        if plan.replaced_volumes:
            confirm(invocation, f"Continue with empty volumes in place of {', '.join(plan.replaced_volumes)}?", yes=yes)
        confirmed = _confirm(daemon, invocation, files, plan, replaced_names(present), adopt=adopt, yes=yes)
        names = tuple(f"{file.spec.name}_{service.name}" for file in files for service in file.spec.services)
        earlier = daemon.call(SERVICES, ListRequest(names=names)).items
        project.upload()
        job = ci_job(invocation.environment)
        request = ApplyRequest(
            stacks=tuple(file.spec for file in files),
            files=tuple(file.path for file in files),
            adopt=adopt,
            base_version=plan.base_version if confirmed else 0,
            reverts=on_failure == "revert",
            as_written=bool(present) or resolve_image == "never",
            refreshes_images=refreshes_images,
            places=tuple(place for file in files for place in key_positions(file.spec, file.position)),
            homes=migration.volume_affinities if migration else (),
            lists_compose_keys=True,
            author=job.actor,
            subject=job.subject,
            environment=selection.environment,
            suffix=selection.suffix,
            preview_ns=preview,
        )
        with (
            offer_containers(daemon, files if containers else ()),
            migration.register_successors() if migration else nullcontext(),
        ):
            response = daemon.call(APPLY, request)
        _print_summary(response, plan)
        if not detach:
            expectation = RolloutExpectation(
                services=response.services,
                gone=_removals(plan),
                earlier_rollouts=rollouts_of(earlier),
                earlier_refusals=refusals_of(earlier),
                submissions=dict(zip(response.services, response.submissions, strict=False)),
                revisions=(response.revision,) if response.changed else (),
                fails_fast=fail_fast,
            )
            may_revert = (lambda one: one.id == response.revision) if request.reverts else None
            with migration.handing_over(invocation) if migration else nullcontext():
                wait_for(daemon, create_display(invocation), expectation, timeout, may_revert)
            if migration is not None:
                migration.finish()
            urls = fetch_urls(daemon, stacks)
            _print_warnings(daemon, invocation, stacks, urls)
        previews = previews_of(daemon, stacks) if preview else ()
    _print_result(invocation, response, previews, urls, waited=None if detach else time.monotonic() - started)


def _plan(daemon: Daemon, files: tuple[StackFile, ...], request: PlanRequest) -> PlanView:
    """Request a dry run of the deployment, so that service removals are known in advance. Raises Refused if the cluster would
    reject the files.
    """
    plan = request_plan(daemon, request)
    if (refused := refusal_error(plan, files, "apply.refused")) is not None:
        raise refused
    return plan


def _removals(plan: PlanView) -> tuple[str, ...]:
    return tuple(service.name for service in plan.services if service.action == "remove")


def _confirm(
    daemon: Daemon,
    invocation: Invocation,
    files: tuple[StackFile, ...],
    plan: PlanView,
    stopped: Sequence[str],
    *,
    adopt: bool,
    yes: bool,
) -> bool:
    """Ask for confirmation if `stackd apply` would remove services, take over stacks that are synced from git or a directory,
    or stop existing Compose or Swarm containers. Return True if the user was asked.

    Raises Refused if the user declines, or if confirmation is needed and the CLI isn't interactive.
    """
    removals = _removals(plan)
    taken = _adopted_stacks(daemon, files) if adopt else ()
    effects = []
    if removals:
        effects.append(f"removes {count(len(removals), 'service')} ({', '.join(removals)})")
    if taken:
        effects.append(f"takes over {', '.join(taken)}")
    if stopped:
        effects.append(f"stops and replaces {', '.join(stopped)}")
    if not effects or yes:
        return False
    what = f"This {' and '.join(effects)}."
    if not invocation.interactive:
        raise Refused("apply.confirm", what, hint="use --yes to skip the confirmation")
    if not ask(invocation, f"{what} Continue?"):
        raise Refused("apply.declined", "nothing was changed")
    return True


def _adopted_stacks(daemon: Daemon, files: tuple[StackFile, ...]) -> tuple[str, ...]:
    """Describe each stack that `apply --adopt` would take over from the git repository or directory that it is currently synced
    from, as "stack NAME from source SOURCE".
    """
    ours = {file.spec.name for file in files}
    return tuple(
        f"stack {stack.name} from source {stack.source}"
        for stack in daemon.call(STACKS, Empty()).items
        if stack.name in ours and stack.source
    )


def _print_summary(response: ApplyResponse, plan: PlanView) -> None:
    for line in warning_lines([one for one in response.warnings if one not in plan.warnings]):
        click.echo(line, err=True)
    click.echo(summary(plan) if response.changed else "No changes: the cluster already has this configuration.", err=True)
    if response.restarted:
        click.echo(f"Restarting with the image that was pushed again: {', '.join(response.restarted)}", err=True)
    if response.retried:
        click.echo(f"Retrying the tasks that never started: {', '.join(response.retried)}", err=True)


def _print_warnings(daemon: Daemon, invocation: Invocation, stacks: Set[str], urls: Sequence[UrlView]) -> None:
    """Print why converged stacks may still not work, and the removals that a sync holds back. Errors are ignored, because the
    deployment has succeeded.
    """
    with contextlib.suppress(StackdError):
        status = daemon.call(STATUS, Empty())
        for problem in deployment_warnings(status, stacks, urls):
            click.echo(problem_lines(problem, invocation.now()), err=True)
        if status.held_back:
            click.echo(f"Removal held back: {', '.join(status.held_back)}; run `stackd status` for details.", err=True)


def _print_result(
    invocation: Invocation,
    response: ApplyResponse,
    previews: Sequence[PreviewView],
    urls: Sequence[UrlView],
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
            **({"warnings": response.warnings} if response.warnings else {}),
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
