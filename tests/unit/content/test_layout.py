"""Image archives that are sent and stored as layers."""

from __future__ import annotations

import gzip
import hashlib
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.content.layout import LAYER_PREFIX, Layer, Layout, open_joined, stored_layout
from tests.support.images.archives import an_archive, docker_archive, tar_of
from tests.support.images.layered import LAYER_BYTES, LayerCluster, a_layer

BASE = a_layer("base")
ARCHIVE = docker_archive(BASE, tar_of({"small": b"1"}), a_layer("code"))


@pytest.mark.parametrize("archive", [ARCHIVE, an_archive(BASE), tar_of({"odd size": bytes(range(251)) * 20_000})], ids=len)
def test_joined_layout_is_the_archive_from_any_offset(tmp_path: Path, archive: bytes) -> None:
    cluster = LayerCluster(tmp_path)
    with open_joined(cluster.store, stored_layout(cluster.store, cluster.upload(archive))) as file:
        for offset in (0, 511, 512, 70_000, len(archive) - 1, len(archive)):
            file.seek(offset)
            assert file.read() == archive[offset:]


def test_only_the_missing_layers_are_sent(tmp_path: Path) -> None:
    cluster = LayerCluster(tmp_path)
    cluster.upload(ARCHIVE)
    cluster.received = 0
    cluster.upload(docker_archive(BASE, a_layer("new code"), name="app:2"))
    assert LAYER_BYTES < cluster.received < 1.5 * LAYER_BYTES


@pytest.mark.parametrize("arrived", [5, len(LAYER_PREFIX), 5000])
def test_interrupted_layer_is_resumed(tmp_path: Path, arrived: int) -> None:
    cluster = LayerCluster(tmp_path)
    content = LAYER_PREFIX + BASE
    digest = hashlib.sha256(content).hexdigest()
    cluster.store.append(digest, 0, content[:arrived], len(content))
    cluster.upload(ARCHIVE)
    assert cluster.store.path(digest).read_bytes() == content


@pytest.mark.parametrize(
    "archive",
    [gzip.compress(ARCHIVE, 1), ARCHIVE[:50_000], tar_of({"a": BASE, "b": BASE})],
    ids=["compressed", "truncated", "repeated layer"],
)
def test_archive_that_cannot_be_shared_is_sent_whole(tmp_path: Path, archive: bytes) -> None:
    cluster = LayerCluster(tmp_path)
    assert cluster.store.path(cluster.upload(archive)).read_bytes() == archive


def test_layout_may_name_only_layers_and_each_once(tmp_path: Path) -> None:
    store = LayerCluster(tmp_path).store
    mounted = store.add(lambda file: file.write(BASE))
    layer = Layer(before=b"", digest=mounted.digest, size_bytes=mounted.size_bytes - len(LAYER_PREFIX))
    with pytest.raises(StackdError, match="is not a layer"):
        open_joined(store, Layout(layers=(layer,), after=b""))
    repeating = store.add(lambda file: file.write(Layout(layers=(layer, layer), after=b"").encoded()))
    with pytest.raises(StackdError, match="repeats one"):
        stored_layout(store, repeating.digest)
