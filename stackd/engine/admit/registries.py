"""Where nodes get images: logins to registries, which come sealed, and images that the cluster has itself."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.inputs import Applied, SetImages, SetLogin
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft

LOGINS_MAX = 64
"""All lie in the cluster's own record, which is written as a whole."""


IMAGES_MAX = 256
"""Every manager has all of them on its disk, and all lie in the cluster's own record."""


def set_login(draft: Draft, given: SetLogin) -> Applied:
    """Take the place of the registry's login before, or forget it."""
    present = draft.cluster
    if present is None:
        raise Refusal("cluster.unknown", "the cluster has no record yet", "try again in a moment")
    others = tuple(one for one in present.logins if one.registry != given.registry)
    if given.login is None and len(others) == len(present.logins):
        raise Refusal("registry.not_found", f"the cluster has no login to {given.registry}", "`stackd registry ls` lists them")
    if given.login is not None and len(others) >= LOGINS_MAX:
        raise Refusal("cluster.setting", f"a cluster has logins to at most {LOGINS_MAX} registries")
    added = () if given.login is None else (given.login,)
    draft.put(msgspec.structs.replace(present, logins=(*others, *added)))
    text = "the cluster has a login" if added else "the cluster has no login any more"
    draft.event("registry.login" if added else "registry.logout", given.registry, text, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def set_images(draft: Draft, given: SetImages) -> Applied:
    """Have images in the cluster, or have them no longer."""
    present = draft.cluster
    if present is None:
        raise Refusal("cluster.unknown", "the cluster has no record yet", "try again in a moment")
    known = {one.name for one in present.images}
    for name in given.removed:
        if name not in known:
            raise Refusal("image.not_pushed", f'nobody has pushed an image "{name}"', "`stackd image ls --pushed` lists them")
    replaced = {*given.removed, *(one.name for one in given.images)}
    images = (*(one for one in present.images if one.name not in replaced), *given.images)
    if len(images) > IMAGES_MAX:
        raise Refusal("cluster.setting", f"a cluster has at most {IMAGES_MAX} images of its own", "`stackd image rm --pushed`")
    draft.put(msgspec.structs.replace(present, images=images))
    for one in given.images:
        draft.event("image.pushed", one.name, "every node can have it", principal=given.principal)
    for name in given.removed:
        draft.event("image.removed", name, "the cluster has it no longer", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)
