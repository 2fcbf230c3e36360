"""Pulling a multi-platform image from Debian's docker-registry, with TLS and a password."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.images import registry
from stackd.images.model import Platform
from stackd.images.store import ImageStore
from tests.support.images.archives import Blobs, tar_of
from tests.support.servers.docker_registry import BASIC, push, serving

pytestmark = pytest.mark.needs("root", "registry")


def test_pull_from_a_real_docker_registry_with_tls_and_a_password(tmp_path: Path) -> None:
    blobs = Blobs()
    machines = ("arm64", "amd64")
    both = [blobs.put_image([tar_of({"machine": name.encode()})], {"Cmd": ["sh"]}, name) for name in machines]
    index = blobs.put_index(*both)
    (tmp_path / "tasks").mkdir()
    store = ImageStore(tmp_path / "images", tmp_path / "tasks")
    with serving(tmp_path) as address:
        push(tmp_path, address, blobs)
        trusted = tmp_path / "certs.d" / address
        trusted.mkdir(parents=True)
        (trusted / "ca.crt").write_bytes((tmp_path / "ca.crt").read_bytes())
        with pytest.raises(StackdError) as refused:
            registry.pull(store, f"{address}/shop/web:1", Platform("linux", "amd64"), lambda _: None, tmp_path)
        assert refused.value.code == "image.registry.denied"
        (tmp_path / "config.json").write_text(json.dumps({"auths": {address: {"auth": BASIC.removeprefix("Basic ")}}}))
        for machine, platform in (("amd64", Platform("linux", "amd64")), ("arm64", Platform("linux", "arm64", "v8"))):
            image = registry.pull(store, f"{address}/shop/web:1", platform, lambda _: None, tmp_path)
            assert (Path(store.layer_dirs(image)[0]) / "machine").read_text() == machine
            assert image.digest == index["digest"]
        with pytest.raises(StackdError) as refused:
            registry.pull(store, f"{address}/shop/web:2", Platform("linux", "amd64"), lambda _: None, tmp_path)
        assert refused.value.code == "image.registry.missing"
