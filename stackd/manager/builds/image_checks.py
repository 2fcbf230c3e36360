"""Asks the builder of a failed build which images exist that can stand in for a base (design/builds)."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable

from msgspec.structs import replace

from stackd.api.agent.builds import BuildReport, BuildStep, CheckBuilder
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import RecordBuildFailure
from stackd.engine.state.images.base_fallbacks import images_to_check
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.images.registry_logins import logins_of

log = logging.getLogger(__name__)


async def with_checked_images(
    failure: RecordBuildFailure, view: View, sealer: BlobSealer, ask: Callable[[BuildStep], Awaitable[BuildReport]]
) -> RecordBuildFailure:
    """Add the builder's answer to a failure. Without one, the failure stands, and its retry asks again."""
    build = view.builds.get(failure.build)
    if build is None or view.cluster is None:
        return failure
    images = images_to_check(view, build)
    if not images:
        return failure
    try:
        logins = logins_of(view, sealer)
        existing = (await ask(CheckBuilder(images=images, logins=logins))).existing_images
    except StackdError as error:
        log.info("cannot look for existing images: services=%s reason=%s", build.subject, error.message)
        return failure
    return replace(failure, existing_images=existing, missing_images=tuple(image for image in images if image not in existing))
