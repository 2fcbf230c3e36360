"""Docker image pulls: the choice of credentials, and error messages."""

from __future__ import annotations

import asyncio
import base64
import dataclasses
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.docker.engine.client import DockerApiError, engine_version
from stackd.agent.executor.docker.image_platform import check_image_platform
from stackd.agent.executor.docker.registry_logins import DockerLogins
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.images.logins import RegistryLogin
from stackd.images.model import Platform
from stackd.images.rejected_login import NODE_CREDENTIALS
from stackd.spec.stack import ContainerSpec
from tests.support.builders.docker import a_context
from tests.support.fakes.docker_engine import FakeEngine, fake_engine

pytestmark = pytest.mark.slow

IMAGE = "registry.example.org/shop:1"


@pytest.fixture
def settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return the path of a private Docker CLI config file for the daemon's user."""
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    return tmp_path / "config.json"


@pytest.fixture
def engine(tmp_path: Path, settings: Path) -> Iterator[FakeEngine]:
    with fake_engine(tmp_path / "docker.sock") as engine:
        yield engine


def log_in(settings: Path, password: str) -> None:
    """Write credentials to the config file, as `docker login` does."""
    auth = base64.b64encode(f"ann:{password}".encode()).decode()
    settings.write_text(json.dumps({"auths": {"registry.example.org": {"auth": auth}}}))


async def prepare(executor: DockerExecutor) -> None:
    async with asyncio.timeout(30):
        await executor.controller(a_context(image=IMAGE)).prepare()


def prepare_one_task(engine: FakeEngine, tmp_path: Path) -> None:
    """Prepare one task on a new executor."""

    async def main() -> None:
        executor = DockerExecutor(engine.url, tmp_path / "state")
        try:
            await executor.start()
            await prepare(executor)
        finally:
            await executor.close()

    asyncio.run(main())


def test_image_pull_picks_up_a_docker_login_made_while_the_daemon_runs(
    engine: FakeEngine, settings: Path, tmp_path: Path
) -> None:
    async def main() -> None:
        executor = DockerExecutor(engine.url, tmp_path / "state")
        try:
            await executor.start()
            for password in ("", "of the morning", "of the evening"):
                if password:
                    log_in(settings, password)
                engine.images.clear()
                await prepare(executor)
        finally:
            await executor.close()

    asyncio.run(main())
    assert [login.get("password", "") for login in engine.logins] == ["", "of the morning", "of the evening"]


def test_image_pull_prefers_the_clusters_registry_login_to_the_nodes(
    engine: FakeEngine, settings: Path, tmp_path: Path
) -> None:
    log_in(settings, "of the node")

    async def main() -> None:
        executor = DockerExecutor(engine.url, tmp_path / "state")
        try:
            await executor.start()
            for given in ((RegistryLogin(registry="registry.example.org", user="ann", password="of the cluster"),), ()):
                executor.images.logins.replace_all(given)
                engine.images.clear()
                await prepare(executor)
        finally:
            await executor.close()

    asyncio.run(main())
    assert [login["password"] for login in engine.logins] == ["of the cluster", "of the node"]


def test_registry_ca_certificates_are_installed_for_docker_and_removed_when_unused(tmp_path: Path) -> None:
    theirs = tmp_path / "a.test" / "ca.crt"
    theirs.parent.mkdir()
    theirs.write_text("of people")
    logins = DockerLogins("1234", tmp_path)
    logins.replace_all((RegistryLogin(registry="a.test", authority="A"), RegistryLogin(registry="b.test:5000", authority="B")))
    assert (tmp_path / "a.test/stackd-1234.crt").read_text() == "A"
    assert (tmp_path / "b.test:5000/stackd-1234.crt").read_text() == "B"
    DockerLogins("1234", tmp_path).replace_all((RegistryLogin(registry="b.test:5000", authority="C"),))  # a restarted daemon
    assert sorted(str(path.relative_to(tmp_path)) for path in tmp_path.glob("*/*")) == [
        "a.test/ca.crt",
        "b.test:5000/stackd-1234.crt",
    ]
    assert (tmp_path / "b.test:5000/stackd-1234.crt").read_text() == "C"


BROKEN = {
    "helper": ('{"credsStore": "of-another-machine"}', "docker-credential-of-another-machine not installed"),
    "no colon": ('{"auths": {"registry.example.org": {"auth": "YW5u"}}}', "not enough values"),
    "no mapping": ('{"auths": {"registry.example.org": "ann"}}', "Invalid configuration for registry"),
    "no json": ('{"auths": ', "Expecting value"),
}


@pytest.mark.filterwarnings("ignore:docker-credential")
@pytest.mark.parametrize(("text", "cause"), BROKEN.values(), ids=BROKEN)
def test_broken_docker_credentials_only_fail_pulls_that_need_authentication(
    engine: FakeEngine, settings: Path, tmp_path: Path, text: str, cause: str
) -> None:
    settings.write_text(text)
    assert engine_version(engine.url)
    prepare_one_task(engine, tmp_path)
    engine.images.clear()
    engine.refuses = {"errorDetail": {"message": "pull access denied"}}
    with pytest.raises(TaskFault, match="pull access denied") as caught:
        prepare_one_task(engine, tmp_path)
    assert caught.value.code == "agent.docker.image"
    assert "no credentials for registry.example.org: " in caught.value.message
    assert cause in caught.value.message
    assert caught.value.subject == NODE_CREDENTIALS


@pytest.mark.parametrize(
    "answer", [{"error": "denied"}, {"errorDetail": {"message": "denied"}}, {"error": "", "errorDetail": {"message": "denied"}}]
)
def test_error_during_a_pull_is_detected_in_every_docker_versions_format(
    engine: FakeEngine, tmp_path: Path, answer: dict[str, object]
) -> None:
    engine.refuses = answer
    with pytest.raises(TaskFault, match="denied"):
        prepare_one_task(engine, tmp_path)


@pytest.mark.parametrize(
    "words",
    [
        f"No such image: {IMAGE}",
        f"image with reference {IMAGE} was found but does not match the specified platform: wanted linux/arm64",
        f"image with reference {IMAGE} was found but does not provide the specified platform (linux/arm64)",
    ],
)
def test_image_that_exists_only_for_another_platform_is_pulled(engine: FakeEngine, tmp_path: Path, words: str) -> None:
    engine.missing = words
    prepare_one_task(engine, tmp_path)
    assert len(engine.logins) == 1


def test_failed_pull_by_digest_falls_back_to_the_local_image_with_that_tag(tmp_path: Path, settings: Path) -> None:
    """A node may have loaded its images from an archive, and have no access to a registry."""
    digest = f"sha256:{'a' * 64}"
    wanted = ContainerSpec(image=f"shop/web:1@{digest}", digest=digest)

    async def found(url: str) -> str:
        executor = DockerExecutor(url, tmp_path / "state")
        try:
            await executor.start()
            return (await executor.images.pull_missing(wanted, DockerApiError(404, "No such image"))).image
        finally:
            await executor.close()

    with fake_engine(tmp_path / "docker.sock") as engine:
        assert asyncio.run(found(engine.url)) == wanted.image
        engine.refuses = {"error": "the registry is away"}
        engine.images = {"shop/web:1"}
        assert asyncio.run(found(engine.url)) == "shop/web:1"
        engine.images.clear()
        with pytest.raises((DockerApiError, TaskFault), match="away"):
            asyncio.run(found(engine.url))


@pytest.mark.parametrize(
    ("message", "code"),
    [
        ("received unexpected HTTP status: 503 Service Unavailable", "image.registry.unreachable"),
        ("unexpected status from HEAD request to https://r/v2/shop/manifests/1: 502 Bad Gateway", "image.registry.unreachable"),
        ('Get "https://r/v2/": dial tcp 192.0.2.1:443: connect: connection refused', "image.registry.unreachable"),
        ("failed to register layer: write /big: no space left on device", "image.no_room"),
        ("unauthorized: authentication required", "image.registry.denied"),
        ("pull access denied for shop: denied: Your authorization token has expired.", "image.registry.denied"),
        ("pull access denied for shpo, repository does not exist or may require 'docker login'", "agent.docker.image"),
        ("manifest for registry.example.org:500/shop:503 not found: manifest unknown", "agent.docker.image"),
        ("dial tcp: lookup registry.exmaple.org: no such host", "agent.docker.image"),
    ],
)
def test_failed_pull_is_retried_unless_the_image_is_wrong(engine, settings, tmp_path, message, code):
    log_in(settings, "old")
    engine.refuses = {"error": message}
    with pytest.raises(StackdError) as caught:
        prepare_one_task(engine, tmp_path)
    assert (caught.value.code, caught.value.retry) == (code, Retry.NEVER if code == "agent.docker.image" else Retry.LATER)


def test_image_for_another_cpu_is_rejected_unless_it_has_worked(engine, tmp_path):
    tried = a_context(image="vax:1")
    untried = dataclasses.replace(tried, assignment=replace(tried.assignment, is_untried=True))

    async def main():
        executor = DockerExecutor(engine.url, tmp_path / "state")
        try:
            await executor.start()
            with pytest.raises(StackdError, match="vax:1 is for linux/vax, and this node is linux/amd64"):
                await executor.controller(untried).prepare()
            assert (await executor.controller(tried).prepare()).container_id
        finally:
            await executor.close()

    asyncio.run(main())


def test_image_runs_natively_or_with_an_emulator(tmp_path):
    for architecture in ("", "amd64", "x86_64", "386"):
        check_image_platform("shop", Platform("linux", architecture), "x86_64", tmp_path)
    with pytest.raises(StackdError, match="linux/arm64"):
        check_image_platform("shop", Platform("linux", "arm64"), "x86_64", tmp_path)
    (tmp_path / "qemu-aarch64").touch()
    check_image_platform("shop", Platform("linux", "arm64"), "x86_64", tmp_path)


def test_registry_ca_certificate_of_a_build_is_trusted_only_during_the_build(tmp_path: Path) -> None:
    logins = DockerLogins("1234", tmp_path)
    logins.replace_all((RegistryLogin(registry="a.test", authority="A"),))
    with logins.also_trusting((RegistryLogin(registry="b.test", authority="B"),)):
        assert {path.read_text() for path in tmp_path.glob("*/*")} == {"A", "B"}
    assert {path.read_text() for path in tmp_path.glob("*/*")} == {"A"}


def test_task_that_is_stopped_before_its_image_is_pulled_has_no_exit_status(engine: FakeEngine, tmp_path: Path) -> None:
    async def main() -> None:
        executor = DockerExecutor(engine.url, tmp_path / "state")
        try:
            await executor.start()
            assert await executor.controller(a_context(image=IMAGE)).stop() is None
        finally:
            await executor.close()

    asyncio.run(main())
