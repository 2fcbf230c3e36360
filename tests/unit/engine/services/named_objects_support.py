"""Helpers that `test_named_objects.py` shares with other tests."""

from __future__ import annotations

from typing import Any

from stackd.engine.admit.inputs import (
    Reply,
    StageContent,
)
from stackd.engine.state.model import Blob
from stackd.engine.state.model.manifest import FileManifest
from stackd.spec.stack import ContainerSpec, FileRef, TaskSpec
from stackd.spec.stack.digest import blob_digest
from tests.support.builders.engine import NO_WAIT, ToyCluster, settings

SITE = "shop_site"


def content(text: str) -> Blob:
    return Blob(digest=blob_digest(text.encode()), data=text.encode())


def a_file(name: str, blob: Blob, **fields: Any) -> FileManifest:
    return FileManifest(name=name, digest=blob.digest, **fields)


def reading(config: FileRef | None = None, secret: FileRef | None = None, image: str = "v1") -> TaskSpec:
    container = ContainerSpec(
        image=image, configs=(config,) if config is not None else (), secrets=(secret,) if secret is not None else ()
    )
    return TaskSpec(container=container, restart=NO_WAIT)


def ref(name: str, blob: Blob | None = None) -> FileRef:
    return FileRef(source=name, target=f"/{name}", **({"digest": blob.digest} if blob is not None else {}))


def with_config(cluster: ToyCluster, text: str, **fields: Any) -> Reply:
    """Deploy `shop_web` with the config `shop_site`, whose content is `text`."""
    blob = content(text)
    cluster.submit(StageContent(blobs=(blob,)))
    spec = reading(ref(SITE, blob))
    return cluster.deploy(("web", spec, settings()), objects={"configs": (a_file(SITE, blob),)}, **fields)
