"""Admission checks for users who are limited to some stacks: the images that they push to the cluster must not run in other
stacks.

A pushed image takes precedence over a registry's. So a limited user may not push under a name that other stacks run, and other
stacks may not start to run a name that such a user has pushed.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from stackd.engine.admit.inputs import SetImages
from stackd.engine.admit.policy.held_access import granted_specs
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import RowChange
from stackd.engine.state.limited_access import LimitedAccess, limit_of
from stackd.engine.state.model import Service
from stackd.engine.state.values import PushedImage
from stackd.engine.state.values.user_limits import matches_stack
from stackd.engine.state.view import View
from stackd.spec.stack import MountType
from stackd.spec.syntax.shorthand import tagged_name


def limited_push(view: View, given: SetImages) -> SetImages:
    """Return an image push or removal command. If its sender is limited to some stacks, restrict the images to those stacks.
    Raises Refusal if it would change an image that another user has pushed or that other stacks run.
    """
    limit = limit_of(view, given.principal)
    if limit is None or view.cluster is None:
        return given
    access, present = LimitedAccess(view, limit), {image.name: image for image in view.cluster.images}
    same = {one.name for one in given.images if one.ids and one.name in present and one.ids == present[one.name].ids}
    of_others = _image_names(view, (service for service in view.services.values() if not limit.covers(service.stack)))
    own = _image_names(view, access.own_services)
    changed = [one.name for one in given.images if one.name not in same]
    for name in (*changed, *given.removed, *(given.archive_names if changed else ())):
        known = present.get(name)
        is_own = known is None or tagged_name(name) in own or not set(known.stacks).isdisjoint(limit.stacks)
        if tagged_name(name) in of_others or not is_own:
            why = "other stacks run it" if is_own else "another user has pushed it"
            message = f'cannot change the image "{name}": {why}, and {given.principal.name} is limited to the stacks {limit}'
            raise Refusal("policy.limit", message, "give the image another name or tag")
    images = (
        _shared(present[one.name], limit.stacks) if one.name in same else replace(one, stacks=limit.stacks)
        for one in given.images
    )
    return replace(given, images=tuple(images))


def has_limited_images(view: View) -> bool:
    """Return True if the cluster has an image that was pushed by a user who is limited to some stacks."""
    return view.cluster is not None and any(image.stacks for image in view.cluster.images)


def check_image_users(view: View, changes: Sequence[RowChange]) -> None:
    """Raise Refusal if a service starts to run an image that was pushed by a user who is limited to other stacks."""
    limited = {tagged_name(one.name): one for one in (view.cluster.images if view.cluster is not None else ()) if one.stacks}
    for before, after in changes:
        if not isinstance(after, Service) or after.removing:
            continue
        known = _image_names(view, [before] if isinstance(before, Service) else [], previous=False)
        for name in sorted(_image_names(view, [after], previous=False) - known):
            if name in limited and not matches_stack(limited[name].stacks, after.stack):
                stacks = ", ".join(limited[name].stacks)
                raise Refusal(
                    "policy.limit",
                    f'{after.name} may not run the image "{name}": it was pushed by a user limited to the stacks {stacks}',
                    "push the image again with `stackd image push`, or remove it with `stackd image rm --pushed`",
                )


def _shared(image: PushedImage, stacks: tuple[str, ...]) -> PushedImage:
    """Return the record of a pushed image after a second user has pushed the same content, so that this user's stacks may run
    it too.
    """
    return replace(image, stacks=tuple(sorted({*image.stacks, *stacks}))) if image.stacks else image


def _image_names(view: View, services: Iterable[Service], *, previous: bool = True) -> set[str]:
    """Return the images that services run or mount. With `previous`, include those of old tasks and of a rollback."""
    containers = [one.spec.container for row in services for one in granted_specs(view, row, previous=previous, tasks=previous)]
    mounted = (mount.source for one in containers for mount in one.mounts if mount.type is MountType.IMAGE)
    return {*map(tagged_name, mounted), *(tagged_name(one.image) for one in containers)}
