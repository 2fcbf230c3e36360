"""Warnings and problems for image tags that could not be resolved."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from stackd.api.views import ACT, KNOW, ProblemView, WarningView
from stackd.engine.state.model import Service
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.engine.state.view import View
from stackd.images.logins import registry_of
from stackd.manager.views.hints import REPAIR_CREDENTIALS
from stackd.spec.stack import TaskSpec


def submitted_specs(view: View) -> Iterator[tuple[Service, TaskSpec]]:
    """Yield each service with the spec that it runs, or waits to run."""
    for service in view.services.values():
        if not (service.removing or service.one_off) and (row := view.specs.get(service.submitted.spec)) is not None:
            yield service, row.spec


def lookup_warnings(view: View, lookups: Iterable[TagLookup], stacks: Iterable[str]) -> Iterator[WarningView]:
    """Yield a warning for each failed lookup of a deployment of `stacks`. `view` is the state after it."""
    deployed = set(stacks)
    for one in _problems(view, lookups):
        if one.stack in deployed:
            yield WarningView(message=f"{one.what}: {one.why}; {one.effect}", hint=one.next)


def lookup_problems(view: View) -> Iterator[ProblemView]:
    """Yield a problem for each stack with a tag whose last lookup has failed."""
    return _problems(view, view.cluster.failed_lookups if view.cluster is not None else ())


def _problems(view: View, lookups: Iterable[TagLookup]) -> Iterator[ProblemView]:
    failed = {one.image: one for one in lookups if one.code}
    digests: dict[tuple[str, str], dict[str, str]] = defaultdict(dict)
    unrecorded = set()
    for service, spec in submitted_specs(view) if failed else ():
        if spec.container.image in failed:
            digests[service.stack, spec.container.image][service.name] = spec.container.digest
            if not spec.container.local_ids:
                unrecorded.add((service.stack, spec.container.image))
    logins = {one.registry for one in view.cluster.logins} if view.cluster is not None else set()
    for (stack, image), by_service in sorted(digests.items()):
        lookup = failed[image]
        # Docker Hub also denies names that it lacks, such as those of images that were built on a node.
        is_refused_login = lookup.is_denied and registry_of(image) in logins and (stack, image) in unrecorded
        state = "does not exist in its registry" if lookup.is_missing else "could not be resolved"
        yield ProblemView(
            level=ACT if is_refused_login else KNOW,
            kind="image",
            code=lookup.code,
            subject=min(by_service),
            stack=stack,
            what=f"the image {image} of {', '.join(sorted(by_service))} {state}",
            why=lookup.message,
            effect="the build that was deployed before stays in use"
            if any(by_service.values())
            else "each node uses its own copy, or tries to pull it",
            next=_hint(lookup),
            expected=not is_refused_login,
        )


def _hint(lookup: TagLookup) -> str:
    if lookup.is_missing:
        return "correct the tag, or push the image before deploying"
    if lookup.has_broken_credentials:
        return REPAIR_CREDENTIALS.format(node="each manager")
    if lookup.is_denied:
        return f"check the image's name, or run `stackd registry login {registry_of(lookup.image)} -u USER`"
    return "check that the managers can reach the registry; `stackd status` then shows whether the tag has moved"
