"""Says in a plan what the stacks that nobody has changed since an upgrade will gain with their next change. No I/O."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.views import WarningView
from stackd.base.levels import without_notes
from stackd.engine.state.model.manifest import StackManifest
from stackd.manager.sources.commit import SourceCommit
from stackd.spec.diff.changes import file_key
from stackd.spec.stack import StackSpec
from stackd.spec.stack.filled_fields import differing_fields

MAX_STACKS_LISTED = 5


def gain_warnings(commit: SourceCommit) -> Iterator[WarningView]:
    """Yield a note for each such stack, and one for all the rest if there are many."""
    waiting = [stack.spec for stack in commit.snapshot.stacks if stack.spec.name in commit.unchanged]
    gains = [text for stack in waiting if (text := _describe_gains(commit, stack))]
    if len(gains) > MAX_STACKS_LISTED:
        gains[MAX_STACKS_LISTED:] = [f"{len(gains) - MAX_STACKS_LISTED} more stacks get new defaults with their next change"]
    for text in gains[:-1]:
        yield WarningView(message=text, hint="")
    for text in gains[-1:]:
        hint = f"`stackd plan --source {commit.source} --reread` shows the values, and `stackd sync {commit.source} --reread`"
        yield WarningView(message=text, hint=f"{hint} applies them now")


def _describe_gains(commit: SourceCommit, stack: StackSpec) -> str:
    parts = []
    if keys := sorted(set(_gained_keys(stack, commit.unchanged[stack.name]))):
        parts.append(f"{stack.name} gets new defaults with its next change: {', '.join(keys)}")
    if variables := commit.held_variables.get(stack.name):
        parts.append(
            f"that change of {stack.name} will wait for your consent, because {', '.join(variables)} would get another value"
        )
    return "; ".join(parts)


def _gained_keys(stack: StackSpec, deployed: StackManifest) -> Iterator[str]:
    settings = {service.name: service.settings for service in deployed.services}
    for service in stack.services:
        if service.name in settings:
            fields = differing_fields(without_notes(settings[service.name]), without_notes(service.settings))
            yield from map(file_key, fields)
