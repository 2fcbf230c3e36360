"""Behaviour that depends on Docker's image store. `make test-current` runs these tests with the containerd store."""

from __future__ import annotations

import asyncio
import hashlib
import os
from collections.abc import AsyncGenerator, Callable
from compression import gzip, zstd
from pathlib import Path
from types import SimpleNamespace
from typing import TYPE_CHECKING

import pytest

from stackd.agent.executor.docker.engine.client import DockerApiClient, DockerApiError, pull_image
from stackd.api.agent.images import LocalImagesRequest
from stackd.base.errors import StackdError
from stackd.base.time import Instant
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.store import ContentStore
from stackd.daemon.roles import tag_lookup
from stackd.daemon.roles.tag_lookup import DISABLE_VARIABLE, RegistryTagLookup
from stackd.engine.state.store import Store
from stackd.engine.state.values import PushedImage
from stackd.images.rejected_login import RejectedLoginError
from stackd.manager.views.hints import advice_on
from tests.support.hosts.dockerd import USES_CONTAINERD_STORE, PrivateDockerd
from tests.support.images.archives import Blobs, docker_archive, oci_archive, tar_of
from tests.support.images.layered import LAYER_BYTES, LayerCluster, a_layer
from tests.support.servers.registry import FakeRegistry, PublicRegistry, write_docker_logins

if TYPE_CHECKING:
    from tests.integration.docker.conftest import DockerHarness

pytestmark = pytest.mark.needs("root", "docker")


def test_locally_built_image_wins_over_the_registrys_but_a_pulled_one_does_not(
    dockerd: PrivateDockerd, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(DISABLE_VARIABLE)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    data_dir = SimpleNamespace(saved_identity=SimpleNamespace(executor="docker", docker_host=dockerd.url))
    registry = FakeRegistry()
    lookup = RegistryTagLookup(data_dir, lambda: Store().view, lambda sealed, _: sealed)

    def resolve(image: str) -> tuple[str, bool]:
        found = asyncio.run(lookup.resolve(image))
        return found.digest, found.is_local

    with registry.serving() as address:
        image = f"{address}/shop/web:dev"
        registry.tag("dev", registry.blobs.put_image([tar_of({"version": b"1"})], {}))
        dockerd.docker("pull", image)
        newer = registry.tag("dev", registry.blobs.put_image([tar_of({"version": b"2"})], {}))
        assert resolve(image) == (newer, False)
        dockerd.import_image(image, tar_of({"version": b"local"}))
        assert resolve(image) == ("", True), "the cached digest must not hide a new build"
        dockerd.docker("pull", image)
        assert resolve(image) == (newer, False)
    assert ("io.containerd.snapshotter" in dockerd.docker("info")) == USES_CONTAINERD_STORE


def test_image_of_the_node_is_recorded_although_its_registry_denies_the_unknown_name(
    bench: DockerHarness, run: Callable[..., None], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv(DISABLE_VARIABLE)
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    data_dir = SimpleNamespace(saved_identity=SimpleNamespace(executor="docker", docker_host=bench.dockerd.url))
    lookup = RegistryTagLookup(data_dir, lambda: Store().view, lambda sealed, _: sealed)

    async def scenario() -> None:
        async with bench.executor() as executor:
            report = await executor.images.find_local(LocalImagesRequest(tags=(official, personal)))
        assert [image.is_pulled for image in report.images] == [False, False]
        assert (await lookup.resolve(official)).is_local
        assert (await lookup.resolve(personal)).is_denied == USES_CONTAINERD_STORE, "it may be from a private repository"

    with PublicRegistry().serving() as address:
        official, personal = "tool:1", f"{address}/ann/tool:1"
        query = tag_lookup._query_registry
        monkeypatch.setattr(
            tag_lookup, "_query_registry", lambda image, login: query(f"{address}/{image.split('/')[-1]}", login)
        )
        for name in (official, personal):
            bench.dockerd.import_image(name, tar_of({"version": name.encode()}))
        run(scenario)


@pytest.mark.parametrize("size", [8, 4096])
def test_image_with_zstd_layers_is_pulled_or_the_error_names_the_engines_age(dockerd: PrivateDockerd, size: int) -> None:
    registry = FakeRegistry()
    layers = [tar_of({"version": os.urandom(size)})]
    registry.tag("z", registry.blobs.put_image(layers, {}, pack=zstd.compress))
    with registry.serving() as address, DockerApiClient(dockerd.url) as client:
        image = f"{address}/shop/web:z"
        if int(client.version()["Version"].partition(".")[0]) >= 23:
            pull_image(client, image, "", None)
            assert dockerd.inspect(image)
            return
        with pytest.raises((DockerApiError, StackdError), match="need Docker Engine 23") as raised:
            pull_image(client, image, "", None)
    assert "upgrade Docker Engine" in advice_on(raised.value.message).remedies[0]


@pytest.mark.parametrize("is_public", [True, False])
def test_refused_login_of_the_node_stops_only_the_pull_of_a_private_image(dockerd, tmp_path, monkeypatch, caplog, is_public):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    registry = PublicRegistry() if is_public else FakeRegistry("ann:valid", tokens=True)
    registry.tag("1", registry.blobs.put_image([tar_of({"version": b"login"})], {}))
    with registry.serving() as address, DockerApiClient(dockerd.url) as client:
        write_docker_logins(tmp_path, {address: "ann:expired"})
        image = f"{address}/shop/web:1"
        with pytest.raises(RejectedLoginError):
            pull_image(client, image, "", {"username": "cluster", "password": "expired"})
        if is_public:
            pull_image(client, image, "", None)
            assert dockerd.inspect(image)
            assert f"{address} refused the `docker login` of {tmp_path}/config.json" in caplog.text
        else:
            with pytest.raises(RejectedLoginError):
                pull_image(client, image, "", None)


@pytest.mark.parametrize("packer", ["gzip", "zstd"])
def test_pushed_oci_archive_is_loaded(bench: DockerHarness, run: Callable[..., None], tmp_path: Path, packer: str) -> None:
    blobs, name = Blobs(), f"pushed:{packer}"
    layers = [tar_of({packer: b"content"})]
    top = blobs.put_image(layers, {"Env": ["A=1"]}, pack={"gzip": gzip, "zstd": zstd}[packer].compress)
    archive = oci_archive(blobs, blobs.put_index(top), f"docker.io/library/{name}")

    async def fetch(digest: str, offset: int) -> AsyncGenerator[ContentChunk]:
        yield ContentChunk(archive[offset:], len(archive))

    async def scenario() -> None:
        async with bench.executor() as executor:
            executor.images.pushed.connect(ContentFetcher(ContentStore(tmp_path / "content"), fetch), lambda: True)
            content = hashlib.sha256(archive).hexdigest()
            await executor.images.load_pushed(PushedImage(name=name, content=content, size_bytes=1, pushed_at=Instant(1)))

    run(scenario)
    assert bench.dockerd.inspect(name)["Config"]["Env"] == ["A=1"]


def test_pushed_image_is_fetched_without_the_layers_that_docker_has(
    bench: DockerHarness, run: Callable[..., None], tmp_path: Path
) -> None:
    cluster = LayerCluster(tmp_path)
    base = [a_layer("system"), a_layer("libraries")]
    first = cluster.push("layered:1", docker_archive(*base, a_layer("one"), name="layered:1"))
    second = cluster.push("layered:2", docker_archive(*base, a_layer("two"), name="layered:2"))

    async def scenario() -> None:
        async with bench.executor() as executor:
            executor.images.pushed.connect(cluster.node, lambda: False)
            await executor.images.load_pushed(first)
            cluster.served = 0
            await executor.images.load_pushed(second)
            assert cluster.served // LAYER_BYTES == 1
            assert cluster.node.store.is_empty
            assert len(bench.dockerd.inspect("layered:2")["RootFS"]["Layers"]) == 3
            executor.images.collector.retained = {"layered:2"}
            assert (await executor.images.collector.collect(0)).names == ("layered:1",)
        bench.dockerd.docker("save", "--output", str(tmp_path / "saved"), "layered:2")
        assert (tmp_path / "saved").stat().st_size > 3 * LAYER_BYTES
        async with bench.executor() as restarted:
            assert await restarted.images.has_pushed(second)

    run(scenario)
