"""Tells the leader which files two images differ in, at a path where a kept volume would hide them. No task is touched."""

from __future__ import annotations

import asyncio
import logging

from msgspec.structs import replace

from stackd.agent.executor.base import ImageBackend
from stackd.api.agent.data_paths import IMAGE_SECONDS, ChangedFilesReport, ChangedFilesRequest, ImageSettingsRequest
from stackd.base.errors import StackdError
from stackd.engine.state.values.layers import is_in_any
from stackd.spec.builds.recipe import is_built_name

log = logging.getLogger(__name__)

REMEMBERED = 32
"""Number of comparisons that are kept. A source asks again at each poll while its commit waits."""


class _Comparison:
    """The comparison for one request. It outlasts the request, so that the next one needn't begin again."""

    def __init__(self, images: ImageBackend, request: ChangedFilesRequest) -> None:
        self._images = images
        self.has_old_files = False
        self.task = asyncio.create_task(self._try_compare(request), name="compare images")

    async def _try_compare(self, request: ChangedFilesRequest) -> list[str] | None:
        try:
            return await self._compare(request)
        except (StackdError, OSError, ValueError) as error:  # admission has yet to check the names
            log.info(
                "failed to compare two images: image=%s path=%s reason=%s", request.new.container.image, request.path, error
            )
            return None

    async def _compare(self, request: ChangedFilesRequest) -> list[str] | None:
        old = await self._files(request.old, request.path)
        if old is None:
            return None
        self.has_old_files = bool(old)
        new = await self._files(request.new, request.path)
        if new is None:
            return None
        return sorted(path for path, digest in new.items() if old.get(path) != digest and not is_in_any(path, request.covered))

    async def _files(self, image: ImageSettingsRequest, path: str) -> dict[str, str] | None:
        container = image.container
        if image.pushed is not None and image.may_fetch:
            await self._images.load_pushed(image.pushed)
        files = await self._images.find_files(container, image.node_id, path)
        if files is not None or not image.may_fetch or is_built_name(container.image) or container.pull_policy == "never":
            return files
        await self._images.prefetch(container)
        return await self._images.find_files(container, image.node_id, path)


class ImageComparer:
    def __init__(self, images: ImageBackend) -> None:
        self._images = images
        self._comparisons: dict[ChangedFilesRequest, _Comparison] = {}

    async def answer(self, request: ChangedFilesRequest) -> ChangedFilesReport:
        key = replace(request, request=0)
        comparison = self._comparisons.pop(key, None) or _Comparison(self._images, request)
        self._comparisons[key] = comparison
        if len(self._comparisons) > REMEMBERED:
            self._comparisons.pop(next(iter(self._comparisons))).task.cancel()
        await asyncio.wait((comparison.task,), timeout=IMAGE_SECONDS)
        if not comparison.task.done() or comparison.task.cancelled():
            return ChangedFilesReport(is_pending=comparison.has_old_files)
        changed = comparison.task.result()
        if changed is None or not _is_fixed(request.new):
            self._comparisons.pop(key, None)
        if not changed:
            return ChangedFilesReport()
        return ChangedFilesReport(first=changed[0].encode(errors="replace").decode(), count=len(changed))


def _is_fixed(image: ImageSettingsRequest) -> bool:
    """Return True if a request names one build, and not a tag that may move."""
    return bool(image.pushed or image.container.digest or image.node_id in dict(image.container.local_ids))
