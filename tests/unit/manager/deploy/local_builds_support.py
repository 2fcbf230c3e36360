"""Helpers that `test_local_builds.py` shares with other tests."""

from __future__ import annotations

from stackd.api.agent.images import LocalImage, LocalImagesReport
from stackd.base.ids import NodeId
from tests.support.builders.live_manager import NODE, LiveManager

TAG = "app:latest"
OLD = "sha256:" + "a" * 64
NEW = "sha256:" + "b" * 64


def build(manager: LiveManager, image_id: str, node: NodeId = NODE, *, running: str = "", is_pulled: bool = False) -> None:
    """Give a node an image under TAG. Its present tasks run the image `running`."""
    tasks = tuple((task, running) for task in manager.view.tasks if running)
    image = LocalImage(tag=TAG, id=image_id, is_pulled=is_pulled)
    manager.node_images[node] = LocalImagesReport(images=(image,), task_images=tasks)
