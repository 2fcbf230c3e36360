from functools import cache

import pytest

from stackd.notify import http_post
from tests.support.servers.forge import forge_server


@pytest.fixture
def forge(request, monkeypatch):
    monkeypatch.setattr(http_post, "tls_context", cache(http_post.tls_context))  # loading the system's roots is slow
    with forge_server(getattr(request, "param", "github")) as server:
        yield server
