"""Helpers that `test_images.py` shares with other tests."""

from __future__ import annotations

import io
from pathlib import Path
from typing import Any

import msgspec

from stackd.agent.executor.base import TaskContext
from stackd.images import archive
from stackd.images.model import Platform
from stackd.images.store import ImageStore
from tests.support.hosts.process_host import a_task
from tests.support.images.archives import busybox_image


def load_image(state_dir: Path, *layers: bytes, **config: Any) -> ImageStore:
    """Load a busybox image named `app:1` into the node's image store."""
    (state_dir / "tasks").mkdir(parents=True, exist_ok=True)
    store = ImageStore(state_dir / "images", state_dir / "tasks")
    file = io.BufferedReader(io.BytesIO(busybox_image(*layers, **config)))
    archive.load(store, file, Platform("linux", "amd64"), "", lambda _: None)
    return store


def in_container(*command: str, image: str = "app:1", pull_policy: str = "never", **container: Any) -> TaskContext:
    context = a_task(*command, **container)
    own = msgspec.structs.replace(context.spec.container, image=image, pull_policy=pull_policy)
    return TaskContext(
        context.assignment, msgspec.structs.replace(context.spec, container=own, executor="container"), context.files
    )
