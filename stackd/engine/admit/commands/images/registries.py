"""Admission of encrypted registry credentials, and of images that users push directly to the cluster instead of a registry."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.inputs import Applied, SetImages, SetLogin
from stackd.engine.admit.policy.image_limits import limited_push
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.images.built_images import spare_built_images
from stackd.engine.state.images.pushed_images import IMAGES_MAX, evictable_images, room_hint
from stackd.engine.state.limited_access import limit_of
from stackd.engine.state.values import UserRole
from stackd.engine.state.values.tag_lookups import ReportTagLookups
from stackd.spec.builds.recipe import BUILT_IMAGES, is_built_name

LOGINS_MAX = 64
"""Maximum number of registry logins. They are stored in the cluster record, which is always rewritten as a whole."""


FAILED_LOOKUPS_MAX = 100


def set_login(draft: Draft, given: SetLogin) -> Applied:
    """Add, replace or remove the credentials for a registry."""
    present = draft.cluster
    if present is None:
        raise Refusal("cluster.unknown", "the cluster is not initialized yet", "try again in a moment")
    others = tuple(one for one in present.logins if one.registry != given.registry)
    if given.login is None and len(others) == len(present.logins):
        raise Refusal(
            "registry.not_found",
            f"the cluster is not logged in to {given.registry}",
            "run `stackd registry ls` to list the logins",
        )
    if given.login is not None and len(others) >= LOGINS_MAX:
        raise Refusal("cluster.setting", f"a cluster can have at most {LOGINS_MAX} registry logins")
    added = () if given.login is None else (given.login,)
    draft.put(msgspec.structs.replace(present, logins=(*others, *added)))
    text = "registry credentials stored" if added else "registry credentials removed"
    draft.event("registry.login" if added else "registry.logout", given.registry, text, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def set_images(draft: Draft, given: SetImages) -> Applied:
    """Update the cluster's list of images that users pushed to it directly: add or replace the given images, and delete the
    removed ones.
    """
    for name in (*(image.name for image in given.images), *given.archive_names):
        if is_built_name(name):
            message = f'cannot push "{name}": names that start with {BUILT_IMAGES} are for the builds of sources'
            raise Refusal("image.name.reserved", message, "give the image another name, or run `stackd sync SOURCE --build`")
    if given.role is not UserRole.ADMIN and (built := next(filter(is_built_name, given.removed), "")):
        message = f'cannot remove "{built}": only an admin may remove the image of a build'
        raise Refusal("image.name.reserved", message, "leave it: stackd removes it once no release needs it")
    if given.makes_room:
        spare = spare_built_images(draft, retained=())
        given = msgspec.structs.replace(given, removed=tuple(name for name in given.removed if name in spare))
    return store_images(draft, limited_push(draft, given))


def store_images(draft: Draft, given: SetImages) -> Applied:
    """Add, replace and delete pushed images, once the sender's right to their names has been checked."""
    present = draft.cluster
    if present is None:
        raise Refusal("cluster.unknown", "the cluster is not initialized yet", "try again in a moment")
    known = {one.name for one in present.images}
    for name in given.removed:
        if name not in known:
            raise Refusal(
                "image.not_pushed",
                f'no pushed image named "{name}"',
                "run `stackd image ls --pushed` to list the pushed images",
            )
    replaced = {*given.removed, *(one.name for one in given.images)}
    evicted = _make_room(draft, given, replaced, len(known - replaced) + len(given.images) - IMAGES_MAX)
    images = (*(one for one in present.images if one.name not in replaced and one.name not in evicted), *given.images)
    for name in evicted:
        draft.event("image.removed", name, "unused image removed to make room for a new one", principal=given.principal)
    draft.put(msgspec.structs.replace(present, images=images))
    for one in given.images:
        draft.event("image.pushed", one.name, "image pushed to the cluster", principal=given.principal)
    reason = "old built image removed to free disk space" if given.makes_room else "image removed from the cluster"
    for name in given.removed:
        draft.event("image.removed", name, reason, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _make_room(draft: Draft, given: SetImages, replaced: set[str], excess: int) -> list[str]:
    """Return the names of `excess` images to evict, or raise Refusal. A limited user evicts only their own."""
    if excess <= 0:
        return []
    limit = limit_of(draft, given.principal)
    allowed = (one for one in evictable_images(draft) if limit is None or (one.stacks and {*one.stacks} <= {*limit.stacks}))
    names = [one.name for one in allowed if one.name not in replaced]
    if len(names) < excess:
        hint = room_hint(draft) if limit is None else "remove unused images with `stackd image rm --pushed`"
        raise Refusal("cluster.setting", f"a cluster can have at most {IMAGES_MAX} pushed images", hint)
    return names[:excess]


def report_tag_lookups(draft: Draft, given: ReportTagLookups) -> Applied:
    """Store the lookups that have failed, and forget earlier failures of the others."""
    if (cluster := draft.cluster) is None:
        return Applied(changed=False)
    latest = {one.image: one for one in (*cluster.failed_lookups, *given.lookups)}
    failed = tuple(one for one in latest.values() if one.code)[-FAILED_LOOKUPS_MAX:]
    draft.put(msgspec.structs.replace(cluster, failed_lookups=failed))
    return Applied(changed=failed != cluster.failed_lookups)
