"""Tests of a manager's resolution of image tags to digests."""

from __future__ import annotations

import asyncio
import io
from pathlib import Path
from types import SimpleNamespace

import pytest

from stackd.agent.executor.process.images import open_image_store
from stackd.daemon.executors import PROCESS
from stackd.daemon.roles.tag_lookup import DISABLE_VARIABLE, RegistryTagLookup
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.store import Store
from stackd.images.archive import load
from stackd.images.model import parse_platform
from tests.support.hosts.node import free_port
from tests.support.images.archives import Blobs, oci_archive, tar_of
from tests.support.servers.registry import FakeRegistry


@pytest.fixture
def lookup(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> RegistryTagLookup:
    monkeypatch.delenv(DISABLE_VARIABLE)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return RegistryTagLookup(DataDir(tmp_path), lambda: Store().view, lambda sealed, _: sealed)


def test_each_lookup_finds_the_build_that_was_pushed_last(lookup: RegistryTagLookup, monkeypatch: pytest.MonkeyPatch) -> None:
    registry = FakeRegistry()
    with registry.serving() as address:
        image = f"{address}/shop/web:1"
        assert asyncio.run(lookup.resolve(image)).is_missing
        for layer in (b"first", b"second"):
            digest = registry.tag("1", registry.blobs.put_image([layer], {}))
            assert asyncio.run(lookup.resolve(image)).digest == digest
        monkeypatch.setenv(DISABLE_VARIABLE, "never")
        assert (asyncio.run(lookup.resolve(image)).digest, len(registry.requests)) == ("", 3)


def test_every_lookup_in_an_unreachable_registry_says_so(lookup: RegistryTagLookup) -> None:
    image = f"127.0.0.1:{free_port()}/web:1"
    assert [asyncio.run(lookup.resolve(image)).code for _ in range(2)] == ["image.registry.unreachable"] * 2


@pytest.mark.needs("root")
def test_image_loaded_from_an_oci_archive_is_treated_as_local_rather_than_from_a_registry(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv(DISABLE_VARIABLE)
    blobs, image = Blobs(), f"127.0.0.1:{free_port()}/web:1"
    archive = oci_archive(blobs, blobs.put_image([tar_of({"version": b"1"})], {}), image)
    file, platform = io.BufferedReader(io.BytesIO(archive)), parse_platform("linux/amd64", "x86_64")
    (tmp_path / PROCESS).mkdir()
    load(open_image_store(tmp_path / PROCESS), file, platform, "", lambda _: None)
    data_dir = SimpleNamespace(path=tmp_path, saved_identity=SimpleNamespace(executor=PROCESS))
    lookup = RegistryTagLookup(data_dir, lambda: Store().view, lambda sealed, _: sealed)
    assert asyncio.run(lookup.resolve(image)).is_local
