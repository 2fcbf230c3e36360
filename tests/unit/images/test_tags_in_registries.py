"""A registry says what a tag stands for, without a pull."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.images.registry import digest_of
from tests.support.servers.registry import Registry


def test_the_digest_of_a_tag_is_asked_for_alone(monkeypatch: pytest.MonkeyPatch, tmp_path: object) -> None:
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    registry = Registry()
    wanted = registry.tag("1", registry.blobs.put_image([b"layer"], {}))
    with registry.serving() as address:
        assert digest_of(f"{address}/shop/web:1") == wanted
        assert [path for path, _, _ in registry.asked] == ["/v2/shop/web/manifests/1"]
        with pytest.raises(StackdError, match="has no 2"):
            digest_of(f"{address}/shop/web:2")
