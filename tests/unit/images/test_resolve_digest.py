"""Resolving an image tag to its digest without pulling the image."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.images.registry import resolve_digest
from tests.support.servers.registry import FakeRegistry


def test_tag_is_resolved_to_a_digest_with_one_manifest_request(monkeypatch: pytest.MonkeyPatch, tmp_path: object) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    registry = FakeRegistry()
    wanted = registry.tag("1", registry.blobs.put_image([b"layer"], {}))
    with registry.serving() as address:
        assert resolve_digest(f"{address}/shop/web:1") == wanted
        assert [path for path, _, _ in registry.requests] == ["/v2/shop/web/manifests/1"]
        with pytest.raises(StackdError, match="has no tag or digest 2"):
            resolve_digest(f"{address}/shop/web:2")
