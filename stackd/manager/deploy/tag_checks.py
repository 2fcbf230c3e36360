"""Answers `stackd image outdated`. Only deployed tags are looked up, so a viewer can't make the leader contact other hosts."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from stackd.api.control.tag_checks import CHECK_TAGS, CURRENT, MOVED, UNKNOWN, CheckTagsRequest, TagChecks, TagCheckView
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound
from stackd.engine.state.images.image_pins import update_command
from stackd.engine.state.model import Service
from stackd.engine.state.model.builds import Build
from stackd.engine.state.values.tag_lookups import TagLookup
from stackd.engine.state.view import View
from stackd.images.reference import normalize_image_name
from stackd.manager.deploy.base_updates import UsedBase, used_bases
from stackd.manager.deploy.image_tags import TagResolver
from stackd.manager.deploy.moved_tags import predates_push
from stackd.manager.deploy.tag_builds import TagBuilds
from stackd.manager.deploy.tag_groups import has_tag
from stackd.manager.views.images.image_lookups import submitted_specs
from stackd.manager.views.images.newer_images import rebuild_command, services_from
from stackd.spec.builds.recipe import is_built_name
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.image_pin import pin_of


class _Verdict(NamedTuple):
    state: str
    reason: str = ""
    code: str = ""


class TagCheckHandlers:
    def __init__(self, view: Callable[[], View], tags: TagResolver) -> None:
        self._view = view
        self._tags = tags

    @handles(CHECK_TAGS)
    async def check(self, request: CheckTagsRequest, caller: Caller) -> TagChecks:
        view = self._view()
        for name in request.stacks:
            if name not in view.stacks:
                raise NotFound("stack.unknown", f'no stack named "{name}"', hint="run `stackd stack ls` to list the stacks")

        def is_selected(stack: str) -> bool:
            is_visible = caller.limit is None or caller.limit.covers(stack)
            return is_visible and (not request.stacks or stack in request.stacks)

        tagged = [
            (service, spec) for service, spec in submitted_specs(view) if is_selected(service.stack) and _can_move(view, spec)
        ]
        bases = [(build, base) for build, base in used_bases(view) if is_selected(build.stack)]
        builds = await self._tags.look_up_now([spec for _, spec in tagged if pin_of(spec)], {base.tag for _, base in bases})
        view = self._view()
        checks = (*_service_checks(view, tagged, builds), *_base_checks(view, bases, builds.lookups))
        return TagChecks(items=tuple(sorted(checks, key=lambda check: (check.stack, check.image, check.services))))


def _can_move(view: View, spec: TaskSpec) -> bool:
    """Return True if a spec names its image by a tag that can be pushed again."""
    image = spec.container.image
    if "@" in image or is_built_name(image):
        return False
    pulls_by_itself = spec.container.pull_policy not in ("", "missing", "never")
    return bool(pin_of(spec)) or pulls_by_itself or has_tag(view, spec) or _is_pushed(view, image)


def _is_pushed(view: View, image: str) -> bool:
    pushed = view.cluster.images if view.cluster is not None else ()
    return any(other.name == normalize_image_name(image) for other in pushed)


def _service_checks(view: View, tagged: Iterable[tuple[Service, TaskSpec]], builds: TagBuilds) -> Iterator[TagCheckView]:
    groups: dict[tuple[str, str, _Verdict], list[Service]] = {}
    for service, spec in tagged:
        verdict = _judge_service(view, service, spec, builds)
        groups.setdefault((service.stack, spec.container.image, verdict), []).append(service)
    for (stack, image, verdict), services in groups.items():
        yield TagCheckView(
            stack=stack,
            image=image,
            services=tuple(sorted(service.name for service in services)),
            command=update_command(view, image, services) if verdict.state == MOVED else "",
            **verdict._asdict(),
        )


def _judge_service(view: View, service: Service, spec: TaskSpec, builds: TagBuilds) -> _Verdict:
    image, deployed = spec.container.image, pin_of(spec)
    if not deployed:
        if _is_pushed(view, image):
            return _Verdict(MOVED if predates_push(view, service, image) else CURRENT)
        return _Verdict(UNKNOWN, "no digest was recorded when it was deployed")
    if builds.has_moved(service.name, spec, deployed):
        return _Verdict(MOVED)
    if deployed.digest:
        return _unanswered(builds.lookups.get(image, TagLookup(image=image))) or _Verdict(CURRENT)
    if image not in builds.copies or not builds.copies[image].ids:
        return _Verdict(UNKNOWN, "no connected node has an image with this tag")
    return _Verdict(CURRENT)


def _base_checks(
    view: View, bases: Iterable[tuple[Build, UsedBase]], lookups: Mapping[str, TagLookup]
) -> Iterator[TagCheckView]:
    groups: dict[tuple[str, str, _Verdict], list[Build]] = {}
    for build, base in bases:
        lookup = lookups[base.tag]
        verdict = _unanswered(lookup) or _Verdict(CURRENT if lookup.digest in base.digests else MOVED)
        groups.setdefault((build.stack, base.tag, verdict), []).append(build)
    for (stack, tag, verdict), builds in groups.items():
        yield TagCheckView(
            stack=stack,
            image=tag,
            services=tuple(sorted({f"{stack}_{service}" for build in builds for service in services_from(view, build)})),
            is_base=True,
            command=rebuild_command(view, builds[0]) if verdict.state == MOVED else "",
            **verdict._asdict(),
        )


def _unanswered(lookup: TagLookup) -> _Verdict | None:
    """Return the verdict for a tag whose registry hasn't named a digest."""
    if lookup.digest:
        return None
    if lookup.code:
        return _Verdict(UNKNOWN, lookup.message, lookup.code)
    if lookup.is_local:
        return _Verdict(UNKNOWN, "the leader has a local image with this tag, so the registry was not asked")
    return _Verdict(UNKNOWN, "lookups are turned off with STACKD_RESOLVE_IMAGE")
