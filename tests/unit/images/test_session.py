"""The redirects that a registry session follows."""

import pytest

from stackd.base.errors import StackdError
from stackd.images.endpoints import Endpoint
from stackd.images.reference import parse_reference
from stackd.images.registry import DENIED, RegistryLogin, verify_login
from stackd.images.session import RegistrySession
from tests.support.pki.certificates import Authority
from tests.support.servers.registry import FakeRegistry


def test_insecure_registry_may_redirect_from_https_to_http(tmp_path):
    registry, storage = FakeRegistry(), FakeRegistry()
    digest = storage.blobs.put_image([b"layer"], {})["digest"]
    with registry.serving(Authority(tmp_path).issue("registry")) as address, storage.serving() as plain_address:
        registry.moved_to = f"http://{plain_address}"
        endpoint = Endpoint(name=address, url=f"https://{address}", is_insecure=True)
        session = RegistrySession(endpoint, parse_reference(f"{address}/shop/web:1"), tmp_path, None, 30)
        with session.request(f"shop/web/blobs/{digest}") as response:
            assert response.read() == storage.blobs.get(digest)


def test_private_registry_refuses_a_wrong_password_but_counts_as_reachable_without_one(tmp_path):
    with FakeRegistry("ann:right").serving() as address:
        verify_login(RegistryLogin(registry=address), tmp_path)
        verify_login(RegistryLogin(registry=address, user="ann", password="right"), tmp_path)
        with pytest.raises(StackdError) as refused:
            verify_login(RegistryLogin(registry=address, user="ann", password="wrong"), tmp_path)
    assert refused.value.code == DENIED
