"""`stackd sync --build`: builds the images that a source's newest commit lacks with the local Docker, and pushes them."""

from __future__ import annotations

import graphlib
import secrets
import tempfile
from collections import deque
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

import click
from msgspec.structs import replace

from stackd.api.control.builds import (
    BUILD_ORDERS,
    FAIL_BUILD,
    FAIL_CHECKED_BUILD,
    PUSH_BUILD,
    BuildOrder,
    BuildOrders,
    BuildsRequest,
    FailBuildRequest,
    PushBuildRequest,
)
from stackd.api.control.service import STATUS, SyncRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import NotFound, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import Pairs
from stackd.builds.commit_files import list_context
from stackd.builds.docker import run_docker
from stackd.builds.existing_images import existing_images
from stackd.builds.folder import BuildFolder
from stackd.builds.image_build import BuildPlan, ImageBuild
from stackd.cli.apply.uploads import upload_image_archive
from stackd.cli.build_secrets import as_secret_values, own_value
from stackd.cli.commands.sources.upstream import sync_chain
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.core.invocation import Daemon
from stackd.cli.docker_cli import export_from_docker
from stackd.cli.local_commit import has_commit, open_commit
from stackd.cli.local_repository import repositories_of, repository_root
from stackd.gitops.builds.env_file import with_env_file
from stackd.gitops.git.remote import repository_of
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.spec.builds.bypass import describe_bypass
from stackd.spec.builds.recipe import BUILT_IMAGES, SecretValues
from stackd.spec.builds.secrets import MISSING
from stackd.spec.document import BuildDocument

LINES_KEPT = 20
"""Number of lines of a failed build's output that the cluster is told."""

_FAULTS_OF_THE_COMMIT = ("cli.build.failed", "build.context.", "spec.file.", "image.platform")

_note = partial(click.echo, err=True)


def sources_of_checkout(daemon: Daemon) -> list[str]:
    """Return the git sources that deploy the repository in the working directory. Raises NotFound if there is none."""
    top = _checkout()
    known = repositories_of(top)
    names = []
    for source in daemon.call(STATUS, Empty()).sources:
        if source.kind != "git" or source.suspended is not None or source.preview_of:
            continue
        if repository_of(source.location) in known or (source.seen and has_commit(top, source.seen)):
            names.append(source.name)
    if not names:
        message = f"cannot build: no active source deploys the repository in {top}"
        raise NotFound("build.commit.missing", message, hint="name the source: `stackd sync SOURCE --build`")
    return names


def build_missing(daemon: Daemon, environment: Mapping[str, str], requests: Sequence[BuildsRequest]) -> None:
    """Build and push what each request selects. A failure stops only its own stack, and is raised at the end."""
    failures: dict[str, StackdError] = {}
    requests = [replace(request, level=FEATURE_LEVEL) for request in requests]
    responses = [daemon.call(BUILD_ORDERS, request) for request in requests]
    if not any(response.items for response in responses):
        _note("There is no image to build.")
    while _build_orders(daemon, environment, responses, failures):
        for request in requests:
            sync_chain(daemon, SyncRequest(source=request.source, only_news=True))
        responses = [daemon.call(BUILD_ORDERS, replace(request, is_rebuild=False)) for request in requests]
    if errors := list(failures.values()):
        raise RolloutFailed("build.failed", "; ".join(error.message for error in errors), hint=errors[0].hint)


def _build_orders(
    daemon: Daemon, environment: Mapping[str, str], responses: Sequence[BuildOrders], failures: dict[str, StackdError]
) -> bool:
    """Build and push, and add to the `failures` by stack. Return True if an inactive base may have changed the orders."""
    missing = {order.build: order for response in responses for order in response.items}
    orders = missing | {order.build: order for response in responses for order in response.bases}
    image_ids: dict[str, str] = {}
    may_have_more = False
    sorter = graphlib.TopologicalSorter({key: dict(order.bases).values() for key, order in orders.items()})
    with ExitStack() as cleanup:
        for key in sorter.static_order():
            order = orders[key]
            if order.stack in failures or any(base not in image_ids for _, base in order.bases):
                continue
            bases = {name: _name_base(environment, image_ids[base], cleanup) for name, base in order.bases}
            lines: deque[str] = deque(maxlen=LINES_KEPT)
            try:
                image_ids[key], base_digests = _build(environment, order, bases, lines)
                if key in missing:
                    _push(daemon, environment, order, image_ids[key], base_digests)
            except StackdError as error:
                if error.code == MISSING:  # no fault of the commit, and other stacks can go on
                    failures[order.stack] = error
                    continue
                if not error.code.startswith(_FAULTS_OF_THE_COMMIT):
                    raise
                reason = "docker build exited with an error" if error.code == "cli.build.failed" else error.message
                if key not in missing or not _report_failure(daemon, environment, order, reason, lines):
                    message = f"the build of {order.services} has failed: {reason}"
                    failures[order.stack] = StackdError(error.code, message, hint=error.hint)
                    continue
            if order.images_to_check and key in missing:
                may_have_more = True
    return may_have_more


def _report_failure(daemon: Daemon, environment: Mapping[str, str], order: BuildOrder, reason: str, lines: deque[str]) -> bool:
    """Tell the cluster that a build has failed. Return True if its stack needs other builds in its place."""
    existing = existing_images(environment, order.images_to_check)
    request = FailBuildRequest(
        build=order.build,
        attempt=order.attempt,
        error=reason,
        last_lines=tuple(lines),
        existing_images=existing,
        missing_images=tuple(image for image in order.images_to_check if image not in existing),
    )
    if not order.images_to_check:
        daemon.call(FAIL_BUILD, request)
        return False
    recorded = daemon.call(FAIL_CHECKED_BUILD, request)
    if recorded.stand_ins:
        _note(f"warning: {describe_bypass(order.services, recorded.stand_ins)}")
    return recorded.is_replaced


def _name_base(environment: Mapping[str, str], image_id: str, cleanup: ExitStack) -> str:
    """Give an image a name until `cleanup` ends, because BuildKit can't start from an ID."""
    name = f"{BUILT_IMAGES}base:{secrets.token_hex(8)}"

    def remove_name() -> None:
        with suppress(StackdError):  # which must not hide the result of the builds
            run_docker(environment, "rmi", "--no-prune", "--", name)

    run_docker(environment, "tag", "--", image_id, name)
    cleanup.callback(remove_name)
    return name


def _checkout() -> Path:
    top = repository_root(Path.cwd())
    if top is None:
        message = f"cannot build: {Path.cwd()} is not in a git repository"
        raise NotFound("build.commit.missing", message, hint="run the command in a checkout of the source")
    return top


def _build(environment: Mapping[str, str], order: BuildOrder, bases: Mapping[str, str], lines: deque[str]) -> tuple[str, Pairs]:
    """Build an image from the commit's files, and return its ID and its bases' digests. `lines` gets Docker's output."""

    def show(line: str) -> None:
        lines.append(line)
        _note(line)

    top = _checkout()
    run_docker(environment, "version", "--format", "{{.Server.Version}}")  # a stopped engine is no fault of the commit
    _note(f"Building {order.services} from commit {order.commit[:12]}")
    with tempfile.TemporaryDirectory(prefix="stackd-build-") as scratch:
        folder = BuildFolder(Path(scratch))
        with open_commit(top, order.commit) as (committed, _):
            tree = committed.without_files(order.withheld_files)
            tree = with_env_file(tree, order.context, order.dockerfile, order.env_file)
            folder.update(list_context(tree, order.context, order.dockerfile), tree.blobs.read_all)
        docker = ImageBuild(_plan(order, folder, bases, _own_secrets(order, environment, top)), environment, show)
        return docker.run(), docker.base_digests()


def _own_secrets(order: BuildOrder, environment: Mapping[str, str], top: Path) -> SecretValues | None:
    """Return the caller's values. Others may have written the commit, so its paths can't leave the checkout."""
    files = DirectoryFiles(top, confined=True)
    values = {secret.id: own_value(order.services, secret, environment, files) for secret in order.secrets}
    for secret in order.secrets:
        _note(f"The build gets your own value of {secret.variable or secret.file}")
    source_and_stack = order.build.rpartition("/")[0]
    return as_secret_values(f"{source_and_stack} {order.secrets}", values)


def _plan(order: BuildOrder, folder: BuildFolder, bases: Mapping[str, str], values: SecretValues | None) -> BuildPlan:
    section = BuildDocument(
        args=dict(order.args),
        labels=dict(order.labels),
        extra_hosts=order.extra_hosts,
        network=order.network,
        target=order.target,
        pull=order.pull,
        no_cache=order.no_cache,
    )
    return BuildPlan(
        subject=order.services,
        context=str(folder.context),
        dockerfile=str(folder.dockerfile),
        section=section,
        bases=bases,
        secrets=values,
        platform=order.platform,
        is_rebuild=order.is_rebuild,
    )


def _push(daemon: Daemon, environment: Mapping[str, str], order: BuildOrder, image_id: str, base_digests: Pairs) -> None:
    _note(f"Pushing the image of {order.services}")
    with tempfile.TemporaryFile() as archive:
        export_from_docker(environment, image_id, archive)
        content = upload_image_archive(daemon, archive, _note)
    request = PushBuildRequest(build=order.build, content=content, replaces=order.is_rebuild, base_digests=base_digests)
    pushed = daemon.call(PUSH_BUILD, request)
    _note(f"The image of {order.services} is {pushed.image}")
