"""Pulling from a loopback registry: platforms, digests, authentication methods and interrupted downloads."""

from __future__ import annotations

import asyncio
import base64
import json
import os
from pathlib import Path

import msgspec
import pytest

from stackd.agent.executor.process.image_cache import ProcessImageCache
from stackd.agent.executor.pushed_images import PushedImages
from stackd.base.errors import Retry, StackdError
from stackd.images import endpoints, session
from stackd.images import registry as registry_client
from stackd.images.logins import RegistryLogin, RegistryLogins
from stackd.images.model import Image, Platform
from stackd.images.rate_limit import RateLimitError
from stackd.images.rejected_login import NODE_CREDENTIALS
from stackd.images.store import ImageStore
from tests.support.images.archives import tar_of
from tests.support.pki.certificates import Authority
from tests.support.servers.registry import FakeRegistry

pytestmark = pytest.mark.needs("root")

AMD, ARM = Platform("linux", "amd64"), Platform("linux", "arm64", "v8")


@pytest.fixture
def store(tmp_path: Path) -> ImageStore:
    (tmp_path / "tasks").mkdir()
    return ImageStore(tmp_path / "images", tmp_path / "tasks")


@pytest.fixture(autouse=True)
def _no_waiting(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(registry_client.time, "sleep", lambda seconds: None)


@pytest.fixture(autouse=True)
def _no_host_settings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setattr(endpoints, "DAEMON_CONFIG", tmp_path / "system.json")


def with_test_image(registry: FakeRegistry) -> FakeRegistry:
    """Add `shop/web:1` to the registry, for two platforms that share a layer."""
    shared = tar_of({"shared": os.urandom(300_000)})
    blobs = registry.blobs
    both = [
        blobs.put_image([shared, tar_of({"machine": machine.encode()})], {"Env": [f"MACHINE={machine}"]}, machine)
        for machine in ("arm64", "amd64")
    ]
    registry.tag("1", blobs.put_index(*both))
    return registry


def pull(store: ImageStore, name: str, folder: Path, platform: Platform = AMD) -> Image:
    return registry_client.pull(store, name, platform, lambda _: None, folder)


def machine_of(store: ImageStore, image: Image) -> str:
    return (Path(store.layer_dirs(image)[0]) / "machine").read_text()


def log_in(folder: Path, address: str, **entry: str) -> None:
    (folder / "config.json").write_text(json.dumps({"auths": {f"https://{address}/v1/": entry}}))


def auth(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def test_pull_selects_the_platform_and_downloads_shared_layers_once(store: ImageStore, tmp_path: Path) -> None:
    registry = with_test_image(FakeRegistry())
    with registry.serving() as address:
        name = f"{address}/shop/web:1"
        assert machine_of(store, pull(store, name, tmp_path)) == "amd64"
        registry.requests.clear()
        image = pull(store, name, tmp_path, ARM)
        assert machine_of(store, image) == "arm64"
        assert (
            sum(len(registry.blobs[path.rpartition("/")[2]]) > 100_000 for path, _, _ in registry.requests if "/blobs/" in path)
            == 0
        )
        assert image.digest == registry.tags["1"]
        assert not image.is_loaded
        assert (
            pull(store, f"{address}/shop/web:1@{registry.tags['1']}", tmp_path).name
            == f"{address}/shop/web@{registry.tags['1']}"
        )


def test_pull_rejects_a_manifest_that_does_not_match_its_digest(store: ImageStore, tmp_path: Path) -> None:
    registry = with_test_image(FakeRegistry())
    digest = f"sha256:{'0' * 64}"
    registry.tags[digest] = registry.tags["1"]
    with registry.serving() as address, pytest.raises(StackdError) as refused:
        pull(store, f"{address}/shop/web@{digest}", tmp_path)
    assert refused.value.code == "image.damaged"


def test_pull_with_a_private_ca_and_a_password(store: ImageStore, tmp_path: Path) -> None:
    authority = Authority(tmp_path)
    registry = with_test_image(FakeRegistry("ann:s3cret:with:colons"))
    with registry.serving(authority.issue("registry")) as address:
        name = f"{address}/shop/web:1"
        with pytest.raises(StackdError) as refused:
            pull(store, name, tmp_path)
        assert refused.value.code == "image.registry.certificate"
        assert not [one for one in registry.requests if one[0]]
        trusted = tmp_path / "certs.d" / address
        trusted.mkdir(parents=True)
        (trusted / "ca.crt").write_bytes(authority.certificate.read_bytes())
        with pytest.raises(StackdError, match="without a login") as refused:
            pull(store, name, tmp_path)
        assert refused.value.code == "image.registry.denied"
        log_in(tmp_path, address, auth=auth("ann:wrong"))
        with pytest.raises(StackdError, match="denied for user ann"):
            pull(store, name, tmp_path)
        log_in(tmp_path, address, auth=auth("ann:s3cret:with:colons"))  # config.json is read on every pull
        assert machine_of(store, pull(store, name, tmp_path)) == "amd64"


@pytest.mark.parametrize("tokens", [False, True])
def test_pull_prefers_the_cluster_login_to_the_nodes_docker_config(store: ImageStore, tmp_path: Path, tokens: bool) -> None:
    authority = Authority(tmp_path)
    registry = with_test_image(FakeRegistry("ann:s3cret", tokens=tokens))
    with registry.serving(authority.issue("registry")) as address:
        log_in(tmp_path, address, auth=auth("ann:of the node"))
        login = RegistryLogin(registry=address, user="ann", password="s3cret", authority=authority.certificate.read_text())
        registry_client.verify_login(login, tmp_path)
        with pytest.raises(StackdError, match="rejected the login") as refused:
            registry_client.verify_login(msgspec.structs.replace(login, password="wrong"), tmp_path)
        assert refused.value.code == "image.registry.denied"
        with pytest.raises(StackdError) as untrusted:
            registry_client.verify_login(msgspec.structs.replace(login, authority=""), tmp_path)
        assert untrusted.value.code == "image.registry.certificate"
        registry_client.verify_login(
            RegistryLogin(registry=address, authority=login.authority), tmp_path
        )  # checks reachability only
        image = registry_client.pull(store, f"{address}/shop/web:1", AMD, lambda _: None, tmp_path, login)
        assert machine_of(store, image) == "amd64"


@pytest.mark.parametrize("entry", [{"auth": auth("ann:s3cret")}, {"identitytoken": "ann:s3cret"}])
def test_pull_obtains_a_bearer_token_with_a_password_or_an_identity_token(
    store: ImageStore, tmp_path: Path, entry: dict[str, str]
) -> None:
    registry = with_test_image(FakeRegistry("ann:s3cret", tokens=True))
    with registry.serving() as address:
        log_in(tmp_path, address, **entry)
        assert machine_of(store, pull(store, f"{address}/shop/web:1", tmp_path)) == "amd64"
        assert sum(path == "/token" for path, _, _ in registry.requests) == 1


@pytest.mark.parametrize(
    ("script", "reason"),
    [
        ("echo the role has expired >&2; echo credentials not found in native keychain", "failed: the role has expired)"),
        ("echo the keyring is locked", "failed: the keyring is locked)"),
        ("""echo '{"Secret": "s3cret"}'""", "failed: exit status 1)"),
        ("echo credentials not found in native keychain", "without a login"),
    ],
)
def test_denied_pull_shows_the_error_of_the_credential_helper(store, tmp_path, monkeypatch, script, reason) -> None:
    helper = tmp_path / "docker-credential-test"
    helper.write_text(f"#!/bin/sh\n{script}\nexit 1\n")
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    (tmp_path / "config.json").write_text('{"credsStore": "test"}')
    with with_test_image(FakeRegistry("ann:s3cret")).serving() as address, pytest.raises(StackdError) as caught:
        pull(store, f"{address}/shop/web:1", tmp_path)
    assert caught.value.message.endswith(reason)
    assert ("credential helper" if "failed" in reason else "registry login") in caught.value.hint
    assert (caught.value.subject == NODE_CREDENTIALS) == ("failed" in reason)


def test_pull_uses_a_docker_credential_helper(store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    helper = tmp_path / "docker-credential-test"
    helper.write_text('#!/bin/sh\nread address\necho "{\\"Username\\": \\"ann\\", \\"Secret\\": \\"s3cret\\"}"\n')
    helper.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    (tmp_path / "config.json").write_text('{"credsStore": "test"}')
    with with_test_image(FakeRegistry("ann:s3cret")).serving() as address:
        assert pull(store, f"{address}/shop/web:1", tmp_path)
        (tmp_path / "config.json").write_text('{"credsStore": "missing"}')
        with pytest.raises(StackdError, match="docker-credential-missing isn't installed"):
            pull(store, f"{address}/shop/web:1", tmp_path)


def test_pull_does_not_forward_credentials_on_a_blob_redirect(store: ImageStore, tmp_path: Path) -> None:
    registry, elsewhere = with_test_image(FakeRegistry("ann:s3cret")), FakeRegistry()
    elsewhere.blobs = registry.blobs
    with elsewhere.serving() as other, registry.serving() as address:
        registry.moved_to = f"http://{other}"
        log_in(tmp_path, address, auth=auth("ann:s3cret"))
        assert pull(store, f"{address}/shop/web:1", tmp_path)
    assert elsewhere.requests
    assert {authorization for _, _, authorization in elsewhere.requests} == {""}


@pytest.mark.parametrize("resumes", [True, False])
def test_pull_resumes_an_interrupted_layer_download(store: ImageStore, tmp_path: Path, resumes: bool) -> None:
    registry = with_test_image(FakeRegistry())
    registry.interruptions, registry.resumes = 3, resumes
    with registry.serving() as address:
        assert machine_of(store, pull(store, f"{address}/shop/web:1", tmp_path)) == "amd64"
    assert [held for _, held, _ in registry.requests if held]


@pytest.mark.parametrize("fault", ["truncated", "changed", "gone", "always cut"])
def test_pull_of_a_corrupt_layer_leaves_no_partial_image(store: ImageStore, tmp_path: Path, fault: str) -> None:
    registry = with_test_image(FakeRegistry())
    layer = next(digest for digest, data in registry.blobs.items() if data[:2] == b"\x1f\x8b")
    match fault:
        case "truncated":
            registry.blobs[layer] = registry.blobs[layer][:-100]
        case "changed":
            registry.blobs[layer] = registry.blobs[layer][:-100] + bytes(100)
        case "gone":
            del registry.blobs[layer]
        case _:
            registry.interruptions, registry.resumes = 99, False
    with registry.serving() as address, pytest.raises(StackdError) as broken:
        pull(store, f"{address}/shop/web:1", tmp_path)
    assert broken.value.code == ("image.registry.missing" if fault == "gone" else "image.damaged")
    assert store.list_images() == ()
    assert not any((tmp_path / "images/new").iterdir())
    store.collect_garbage()  # complete layers are kept for the next pull
    assert not any((tmp_path / "images/layers").iterdir())


def test_pull_error_is_retryable_for_an_unreachable_registry_but_not_a_missing_image(store: ImageStore, tmp_path: Path) -> None:
    with FakeRegistry().serving() as address:
        with pytest.raises(StackdError) as missing:
            pull(store, f"{address}/shop/web:1", tmp_path)
        assert (missing.value.code, missing.value.retry) == ("image.registry.missing", Retry.NEVER)
    with pytest.raises(StackdError) as away:
        pull(store, f"{address}/shop/web:1", tmp_path)
    assert (away.value.code, away.value.retry) == ("image.registry.unreachable", Retry.LATER)


def test_retried_and_repeated_pulls_fetch_each_manifest_once(store: ImageStore, tmp_path: Path) -> None:
    """Docker Hub counts each GET of a manifest against its pull quota."""
    registry = with_test_image(FakeRegistry())
    registry.errors = {"/blobs/": 503}
    with registry.serving() as address:
        for _ in range(3):
            with pytest.raises(StackdError, match="503"):
                pull(store, f"{address}/shop/web:1", tmp_path)
        registry.errors = {}
        image = pull(store, f"{address}/shop/web:1", tmp_path)
        assert registry.manifest_gets == 2, "the index and one platform's manifest"
        registry.requests.clear()
        assert pull(store, f"{address}/shop/web:1", tmp_path) == image
        assert (len(registry.requests), registry.manifest_gets) == (1, 2)
        with_test_image(registry)
        assert pull(store, f"{address}/shop/web:1", tmp_path).digest == registry.tags["1"] != image.digest


def test_pull_works_with_a_registry_that_does_not_support_head(store: ImageStore, tmp_path: Path) -> None:
    registry = with_test_image(FakeRegistry())
    registry.errors = {"HEAD": 405}
    with registry.serving() as address:
        assert pull(store, f"{address}/shop/web:1", tmp_path).digest == registry.tags["1"]


def test_rate_limit_is_reported_with_the_registrys_message_and_delay(store: ImageStore, tmp_path: Path) -> None:
    registry = with_test_image(FakeRegistry())
    registry.errors = {"/manifests/": 429}
    with registry.serving() as address, pytest.raises(RateLimitError, match=r"your pull rate limit.*registry login") as limited:
        pull(store, f"{address}/shop/web:1", tmp_path)
    assert (limited.value.after_seconds, limited.value.retry) == (3600, Retry.LATER)


def test_pull_keeps_its_token_on_a_redirect_within_the_registry(store: ImageStore, tmp_path: Path) -> None:
    with with_test_image(FakeRegistry("ann:s3cret", tokens=True)).serving() as address:
        log_in(tmp_path, address, auth=auth("ann:s3cret"))
        assert machine_of(store, pull(store, f"{address}/shop/old:1", tmp_path)) == "amd64"


def test_redirect_to_another_registry_uses_only_that_registrys_login(store: ImageStore, tmp_path: Path) -> None:
    registry, elsewhere = with_test_image(FakeRegistry("ann:s3cret")), FakeRegistry("bob:other", tokens=True)
    elsewhere.blobs = registry.blobs
    with elsewhere.serving() as other, registry.serving() as address:
        registry.moved_to = f"http://{other}"
        login = RegistryLogin(registry=address, user="ann", password="s3cret")
        with pytest.raises(StackdError, match="denied"):
            registry_client.pull(store, f"{address}/shop/web:1", AMD, print, tmp_path, login)
        assert {authorization for _, _, authorization in elsewhere.requests} == {""}
        log_in(tmp_path, other, auth=auth("bob:other"))
        assert registry_client.pull(store, f"{address}/shop/web:1", AMD, print, tmp_path, login)


def test_docker_hub_images_come_from_the_first_mirror_that_has_them(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    empty, mirror, hub = FakeRegistry(), with_test_image(FakeRegistry()), FakeRegistry("ann:s3cret")
    hub.tag("2", hub.blobs.put_image([tar_of({"machine": b"hub"})], {}))
    login = RegistryLogin(registry="docker.io", user="ann", password="s3cret")
    with empty.serving() as first, mirror.serving() as second, hub.serving() as address:
        monkeypatch.setitem(endpoints._API_HOSTS, "docker.io", address)
        settings = {"registry-mirrors": [f"http://{first}", f"http://{second}/"], "insecure-registries": ["docker.io"]}
        (tmp_path / "system.json").write_text(json.dumps(settings))
        assert registry_client.pull(store, "shop/web:1", AMD, print, tmp_path, login).digest == mirror.tags["1"]
        assert hub.requests == []
        assert machine_of(store, registry_client.pull(store, "shop/web:2", AMD, print, tmp_path, login)) == "hub"
    assert {authorization for _, _, authorization in (*empty.requests, *mirror.requests)} == {""}


@pytest.mark.parametrize("uses_tls", [False, True])
@pytest.mark.parametrize("entry", ["{address}", "127.0.0.0/24"])
def test_registry_without_a_trusted_certificate_must_be_listed_as_insecure(
    store: ImageStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, entry: str, uses_tls: bool
) -> None:
    monkeypatch.setattr(session, "is_loopback", lambda _: False)  # as if it were in the LAN
    monkeypatch.setenv("no_proxy", "*")
    with with_test_image(FakeRegistry()).serving(Authority(tmp_path).issue("registry") if uses_tls else None) as address:
        with pytest.raises(StackdError, match="doesn't trust" if uses_tls else "insecure-registries"):
            pull(store, f"{address}/shop/web:1", tmp_path)
        (tmp_path / "daemon.json").write_text(json.dumps({"insecure-registries": [entry.format(address=address)]}))
        assert machine_of(store, pull(store, f"{address}/shop/web:1", tmp_path)) == "amd64"


@pytest.mark.parametrize("text", ["{", '{"registry-mirrors": "one"}', '{"registry-mirrors": ["mirror.example.com"]}'])
def test_invalid_daemon_json_is_an_error_that_names_the_file(tmp_path: Path, text: str) -> None:
    (tmp_path / "daemon.json").write_text(text)
    with pytest.raises(StackdError, match=r"cannot read .*daemon\.json"):
        endpoints.endpoints_of("docker.io", tmp_path)


@pytest.mark.parametrize("is_in_registry", [True, False])
def test_unused_image_is_collected_unless_it_is_retained_or_cannot_be_pulled_again(
    store: ImageStore, tmp_path: Path, is_in_registry: bool
) -> None:
    registry, cache = with_test_image(FakeRegistry()), ProcessImageCache(store, RegistryLogins(), PushedImages())
    with registry.serving() as address:
        image = pull(store, f"{address}/shop/web:1", tmp_path)
        for retained, seconds in (({image.name}, 0), ({f"{address}/shop/web@{image.digest}"}, 0), (set(), 3600)):
            assert asyncio.run(cache.remove_unused(retained, seconds)).names == ()
        if not is_in_registry:
            del registry.blobs[image.digest]
        assert asyncio.run(cache.remove_unused(set(), 0)).names == ((image.name,) if is_in_registry else ())
    assert (store.find(image.name) is None) == is_in_registry
    asyncio.run(cache.remove_unused(set(), 0, last_copies=True))
    assert store.find(image.name) is None
