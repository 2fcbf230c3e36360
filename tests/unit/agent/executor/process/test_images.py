"""The built-in puller against a registry that requires a login."""

import asyncio

import pytest

from stackd.agent.executor.process.images import ProcessImages
from stackd.base.errors import Retry, TaskFault
from stackd.images.logins import RegistryLogin
from stackd.spec.stack import ContainerSpec
from tests.support.images.archives import tar_of
from tests.support.servers.registry import FakeRegistry


@pytest.mark.needs("root")
@pytest.mark.parametrize("tokens", [False, True])
def test_expired_login_is_retried_until_it_is_renewed_and_a_missing_one_is_not(tokens, tmp_path, monkeypatch):
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))
    registry, images = FakeRegistry("ann:new", tokens=tokens), ProcessImages(tmp_path)
    registry.tag("1", registry.blobs.put_image([tar_of({"version": b"1"})], {}))

    def pull(*passwords):
        images.logins.replace_all(tuple(RegistryLogin(registry=address, user="ann", password=one) for one in passwords))
        return asyncio.run(images.get(ContainerSpec(image=f"{address}/shop/web:1")))

    with registry.serving() as address:
        for passwords, retry in [((), Retry.NEVER), (("old",), Retry.LATER)]:
            with pytest.raises(TaskFault) as caught:
                pull(*passwords)
            assert (caught.value.code, caught.value.retry) == ("image.registry.denied", retry)
        assert pull("new").name == f"{address}/shop/web:1"
