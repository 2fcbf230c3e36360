"""`stackd cluster init --manage-cluster`: build a cluster from its cluster file.

The file is read and decrypted before anything changes. Every later step can be repeated, so an interrupted command can be too.
"""

from __future__ import annotations

import asyncio
import socket
import tempfile
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import click
from msgspec.structs import replace

from stackd.api.cluster import JOIN_TOKEN, JoinTokenRequest
from stackd.api.control import cluster_file as api
from stackd.api.control.service import STACKS, SYNC, VERSION, SyncRequest
from stackd.api.control.sources import APPROVE_SOURCE, PUT_SOURCE, SOURCES, ApproveSourceRequest, PutSourceRequest
from stackd.api.node import INIT_CLUSTER, LOCAL_NODE, InitRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import WarningView
from stackd.base.errors import Refused, SpecErrors, StackdError
from stackd.base.time import Duration
from stackd.cli.commands.objects.recovery_key import read_recovery_key
from stackd.cli.commands.sources.builder import put_source
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.render.cluster import join_address
from stackd.cli.render.formats import document
from stackd.cli.render.rebuild import is_done, result_text
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.cli.wait.urls import fetch_urls, url_lines
from stackd.engine.state.values import Role
from stackd.gitops.git.credentials import NO_CREDENTIALS, Credentials
from stackd.gitops.git.remote import validate_remote
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.cluster_file import OWN_KEYS, own_entry, source_fields
from stackd.gitops.sources.git_source import GitLocation, GitSource
from stackd.security.sops.cluster_secrets import open_cluster_file
from stackd.spec.cluster_file.keys import NODES, Entries, entries_in
from stackd.spec.cluster_file.keys import SOURCES as SOURCE_KEYS

_FOLLOW_UP = "the rebuild continues; run `stackd status`, or repeat this command"


@dataclass(frozen=True, slots=True)
class Rebuild:
    """A checked rebuild: the managing source, its one approved commit, and the `entry` of this node, if the file has nodes."""

    source: PutSourceRequest
    commit: str
    entry: str
    identity: str = field(repr=False)


def prepare_rebuild(git: str, options: dict[str, Any], age_key: str | None, entry: str) -> Rebuild:
    """Read the newest commit's cluster file with the key, and print that commit. Raises StackdError."""
    identity = read_recovery_key(age_key) if age_key else ""
    where = {name: options.get(name, "") for name in ("ref", "path", "signers")}
    location = GitLocation(url=validate_remote(git, allow_local=True).url, allow_local=True, manages_cluster=True, **where)
    snapshot = _read(location, options.get("credentials", NO_CREDENTIALS))
    if snapshot.cluster_file is None:
        raise SpecErrors(snapshot.problems[:1] if snapshot.problems[0].code == "cluster.file.missing" else snapshot.problems)
    entries = open_cluster_file(snapshot.cluster_file, [identity] if identity else [])
    rebuild = Rebuild(_own_source(entries, location, options), snapshot.label, _own_node(entries, entry), identity)
    click.echo(f"Approving commit {snapshot.label}: {snapshot.subject} ({snapshot.author})", err=True)
    if rebuild.entry:
        click.echo(f"This host becomes the node {rebuild.entry} of the cluster file.", err=True)
    return rebuild


def run_rebuild(invocation: Invocation, init: InitRequest, rebuild: Rebuild, timeout: Duration | None) -> None:
    """Create the cluster and apply the commit. Unless `timeout` is None, wait for all that needs no person."""
    with invocation.local_daemon() as daemon:
        if (state := daemon.call(LOCAL_NODE, Empty()).state) != "idle":
            _check_unused(daemon, rebuild)
        if state != Role.MANAGER:
            daemon.call(INIT_CLUSTER, init)
        wait_with_progress(invocation, lambda: _apply(daemon, rebuild), timeout or Duration(0), "repeat this command")
        progress = daemon.call(api.REBUILD_PROGRESS, Empty()) if timeout is None else _wait(invocation, daemon, timeout)
        steps = (*(_join_step(daemon, one) for one in progress.nodes), *progress.steps)
        urls = fetch_urls(daemon, progress.stacks)
    if invocation.as_json:
        result = {"commit": rebuild.commit, "stacks": progress.stacks, "urls": urls, "steps": steps}
        click.echo(document("Rebuild", {**result, "done": is_done(progress), "unfinished": progress.unfinished}))
    else:
        click.echo("\n".join((f"Cluster initialized from commit {rebuild.commit[:12]}.", *url_lines(urls))))
        click.echo(result_text(progress, steps))
    if progress.has_failed and timeout is not None:
        raise RolloutFailed("rollout.failed", "not everything has come back", hint="run `stackd status` for the causes")


def _read(location: GitLocation, credentials: Credentials) -> SourceSnapshot:
    with tempfile.TemporaryDirectory(prefix="stackd-") as home, asyncio.Runner() as runner:
        source = GitSource(location, home=Path(home), environment={}, credentials=credentials)
        try:
            return runner.run(source.snapshot())
        finally:
            runner.run(source.close())


def _own_source(entries: Entries, location: GitLocation, options: dict[str, Any]) -> PutSourceRequest:
    """Return the managing source: its entry in the file, if it has one, with the typed options on top."""
    name, entry = own_entry(entries, location.url, location.ref, location.path)
    fields = source_fields(SOURCE_KEYS.default | {key: entry[key] for key in OWN_KEYS})
    login, hook = options.get("credentials", NO_CREDENTIALS), fields["credentials"].hook
    fields |= options | {"credentials": replace(login, hook=login.hook or hook)}
    fields["needs_approval"] = options.get("needs_approval", entry["approval"] or not fields["signers"])
    if fields["after"] or not (fields["needs_approval"] or fields["signers"]):
        raise click.UsageError("--manage-cluster needs manual approval or --signers, and cannot be combined with --after")
    return PutSourceRequest(name=name, git=location.url, **fields)


def _own_node(entries: Entries, given: str) -> str:
    """Return this node's entry. The host name may choose it here, because the admin runs this command on that host."""
    names = list(entries_in(entries, NODES))
    chosen = given or (socket.gethostname() if len(names) > 1 else "".join(names))
    if chosen and chosen not in names:
        hint = f"add --node with one of: {', '.join(names)}" if names else "omit --node"
        raise Refused("cluster.file.node", f'the cluster file has no node "{chosen}"', hint=hint)
    return chosen


def _check_unused(daemon: Daemon, rebuild: Rebuild) -> None:
    """Raise Refused unless this node's cluster is empty, or comes from an earlier run of the same command."""
    sources, wanted = daemon.call(SOURCES, Empty()).items, rebuild.source
    own = next((one for one in sources if one.manages_cluster and (one.name, one.location) == (wanted.name, wanted.git)), None)
    is_repeated = own is not None and (own.label == rebuild.commit or (len(sources) == 1 and not own.label))
    if not is_repeated and (sources or daemon.call(STACKS, Empty()).items):
        hint = f"run `stackd approve {own.name}`" if own else "run `stackd source add cluster --git URL --manage-cluster`"
        raise Refused("source.exists", "cannot rebuild here: this node already has sources or stacks", hint=hint)


def _apply(daemon: Daemon, rebuild: Rebuild) -> PollResult:
    """Deploy the commit, unless that has happened. Until then the source needs approvals, so no other commit can be first."""
    name = rebuild.source.name
    known = next((one for one in daemon.call(SOURCES, Empty()).items if one.name == name), None)
    if known is None or not known.label:
        if rebuild.identity:
            daemon.call(api.SET_RECOVERY_KEY, api.RecoveryKeyRequest(identity=rebuild.identity))
        put_source(daemon, replace(rebuild.source, new=known is None, needs_approval=True))
        if rebuild.entry:
            daemon.call(api.BIND_NODE, api.BindNodeRequest(node=daemon.call(VERSION, Empty()).node_id, entry=rebuild.entry))
        daemon.call(SYNC, SyncRequest(source=name, only_news=True))
        daemon.call(APPROVE_SOURCE, ApproveSourceRequest(name=name, commit=rebuild.commit, at_once=True))
        daemon.call(SYNC, SyncRequest(source=name, only_news=True))
    if not rebuild.source.needs_approval:
        daemon.call(PUT_SOURCE, PutSourceRequest(name=name, needs_approval=False))
    return PollResult({}, done=True)


def _wait(invocation: Invocation, daemon: Daemon, timeout: Duration) -> api.RebuildProgressView:
    """Show the progress until nothing happens any more. Sources that wait are tried again after each success."""
    seen: list[api.RebuildProgressView] = []
    retried: set[tuple[str, ...]] = set()

    def poll() -> PollResult:
        seen[:] = [progress := daemon.call(api.REBUILD_PROGRESS, Empty())]
        if may_recover := not (is_done(progress) or progress.is_busy) and progress.stacks not in retried:
            retried.add(progress.stacks)
            with suppress(StackdError):  # it is listed with the problems
                daemon.call(SYNC, SyncRequest(source="", only_news=True))
        return PollResult(progress.lines, done=not (progress.is_busy or may_recover))

    wait_with_progress(invocation, poll, timeout, _FOLLOW_UP)
    return seen[0]


def _join_step(daemon: Daemon, node: api.AwaitedNodeView) -> WarningView:
    token = daemon.call(JOIN_TOKEN, JoinTokenRequest(role=node.role, entry=node.entry))
    command = f"stackd cluster join --token {token.token} {join_address(token)}"
    return WarningView(message=f"add the {node.role} {node.entry}: run this on its host", hint=command)
