"""Tests of a manager's resolution of image tags to digests."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from stackd.daemon.roles.tag_lookup import DISABLE_VARIABLE, RegistryTagLookup
from stackd.daemon.state.data_dir import DataDir
from stackd.engine.state.store import Store
from tests.support.hosts.node import free_port
from tests.support.servers.registry import FakeRegistry


@pytest.fixture
def lookup(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> RegistryTagLookup:
    monkeypatch.delenv(DISABLE_VARIABLE)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return RegistryTagLookup(DataDir(tmp_path), lambda: Store().view, lambda sealed, _: sealed)


def test_resolved_image_digest_is_cached(lookup: RegistryTagLookup, monkeypatch: pytest.MonkeyPatch) -> None:
    registry = FakeRegistry()
    digest = registry.tag("1", registry.blobs.put_image([b"layer"], {}))
    with registry.serving() as address:
        image = f"{address}/shop/web:1"
        assert [asyncio.run(lookup.resolve(image)) for _ in range(2)] == [digest, digest]
        assert len(registry.requests) == 1
        assert asyncio.run(lookup.resolve(f"{address}/shop/web:2")) == ""
        monkeypatch.setenv(DISABLE_VARIABLE, "never")
        assert asyncio.run(lookup.resolve(f"{address}/shop/web:3")) == ""
        assert len(registry.requests) == 2


def test_unreachable_registry_is_marked_to_be_skipped(lookup: RegistryTagLookup) -> None:
    address = f"127.0.0.1:{free_port()}"
    assert asyncio.run(lookup.resolve(f"{address}/web:1")) == ""
    assert list(lookup._unreachable_until) == [address]
