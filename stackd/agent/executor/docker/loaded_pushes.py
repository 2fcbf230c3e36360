"""Recognizes the pushed images in a Docker Engine, also after a restart of the daemon.

The classic store identifies an image by its config, as the cluster does. The containerd store uses a manifest that it may have
written itself, and doesn't report the config's digest. So a file has the ID that each load has resulted in.
"""

from __future__ import annotations

import logging
from pathlib import Path

import msgspec

from stackd.engine.state.images.pushed_images import IMAGES_MAX
from stackd.engine.state.values import PushedImage
from stackd.spec.builds.recipe import is_built_name
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

MAX_LOADS = 4 * IMAGES_MAX


class LoadedPushes:
    def __init__(self, file: Path) -> None:
        self._file = file
        self._loads = _read(file)
        """The archive's digest and Docker's ID, by the name of each image."""

    def matches(self, image: PushedImage, docker_id: str) -> bool:
        """Return True if `docker_id`, which Docker has under the image's name, is this push of it."""
        if not docker_id:
            return False
        if is_built_name(image.name):
            return True  # its name is the hash of its content
        return docker_id.removeprefix("sha256:") in image.ids or self._loads.get(image.name) == (image.content, docker_id)

    def record(self, image: PushedImage, docker_id: str) -> None:
        if self.matches(image, docker_id):
            return
        self._loads.pop(image.name, None)
        self._loads[image.name] = (image.content, docker_id)
        if len(self._loads) > MAX_LOADS:
            del self._loads[next(iter(self._loads))]
        try:
            write_atomic(self._file, msgspec.json.encode(self._loads))
        except OSError as error:  # on a full disk, the list in memory still serves
            log.warning("failed to save the list of loaded images: file=%s reason=%s", self._file, error.strerror)


def _read(file: Path) -> dict[str, tuple[str, str]]:
    try:
        return msgspec.json.decode(file.read_bytes(), type=dict[str, tuple[str, str]])
    except FileNotFoundError:
        return {}
    except (OSError, ValueError, msgspec.MsgspecError) as error:
        log.warning("failed to read the list of loaded images, so they are loaded again: file=%s reason=%s", file, error)
        return {}
