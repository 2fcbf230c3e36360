"""Finds the layers that an archive for `docker load` may leave out.

Neither of Docker's image stores opens a layer's file if it has that layer on top of the same lower ones.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import takewhile

from stackd.agent.executor.docker.engine.client import DockerApiClient, inspect_image_or_none

IMAGES_COMPARED = 64
"""Number of the newest images whose layers are looked at. Each takes a request."""


def count_present_layers(client: DockerApiClient, diff_ids: Sequence[str]) -> int:
    """Return how many of an image's lowest layers Docker has."""
    newest = sorted(client.images(), key=lambda image: image["Created"], reverse=True)[:IMAGES_COMPARED]
    most = 0
    for image in newest:
        if (inspected := inspect_image_or_none(client, image["Id"])) is not None:
            pairs = zip(inspected["RootFS"].get("Layers") or (), diff_ids, strict=False)
            most = max(most, len(list(takewhile(lambda pair: pair[0] == pair[1], pairs))))
    return most
