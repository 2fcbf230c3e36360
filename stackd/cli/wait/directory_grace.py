"""Waits until watched directories have deployed the changes that they hold back for a file or service that may return."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.api.control.builders import SOURCE_WAITS, SourceWaitsRequest
from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.time import Duration
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.targets import Resolver
from stackd.cli.wait.poll import PollResult, wait_with_progress
from stackd.cli.wait.watch import TimeLimit


def outlast_grace(invocation: Invocation, daemon: Daemon, names: Sequence[str], timeout: Duration) -> Duration:
    """Wait for the directories that may change these stacks or services, or for all without `names`. Return the time left."""
    awaited = _sources_in_grace(daemon)
    if awaited and names:
        awaited = _possible_owners(daemon, awaited, names)
    if not awaited:
        return timeout

    def poll() -> PollResult:
        left = sorted(awaited & _sources_in_grace(daemon))
        return PollResult({name: f"source {name} waits for missing files or services" for name in left}, done=not left)

    limit = TimeLimit(timeout)
    wait_with_progress(invocation, poll, timeout, "run `stackd sync` to deploy the files as they are")
    return limit.remaining()


def _sources_in_grace(daemon: Daemon) -> set[str]:
    return {source.name for source in daemon.call(SOURCE_WAITS, SourceWaitsRequest(sources=(), in_grace=True)).items}


def _possible_owners(daemon: Daemon, sources: set[str], names: Sequence[str]) -> set[str]:
    """Return those of `sources` that deploy the named objects. Any of them may be about to add an unknown one."""
    resolver = Resolver(daemon)
    targets = [resolver.find(name) for name in names]
    if not all(targets):
        return sources
    stacks = {service.stack for target in filter(None, targets) for service in target.services}
    return sources & {stack.source for stack in daemon.call(STATUS, Empty()).stacks if stack.name in stacks}
