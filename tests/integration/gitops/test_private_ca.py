"""Tests with a git server whose certificate is signed by a private CA."""

from __future__ import annotations

import asyncio
import functools
import http.server
import ssl
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.git.mirror import GitMirror
from stackd.gitops.git.remote import validate_remote
from tests.support.builders.sources import Repository, a_stack_file
from tests.support.pki.certificates import Authority

pytestmark = pytest.mark.needs("git")


class Files(http.server.SimpleHTTPRequestHandler):
    def log_message(self, *_arguments: object) -> None:
        pass


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path)


@pytest.fixture
def url(tmp_path: Path, authority: Authority) -> Iterator[str]:
    """Serve a repository over HTTPS as static files (git's dumb protocol), and yield its URL."""
    repository = Repository(tmp_path / "infra")
    repository.commit({"shop.yaml": a_stack_file()})
    repository.git("update-server-info")
    handler = functools.partial(Files, directory=str(repository.path / ".git"))
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(*authority.issue("server"))
    server.socket = context.wrap_socket(server.socket, server_side=True)
    thread = threading.Thread(target=server.serve_forever)
    thread.start()
    yield f"https://localhost:{server.server_port}/"
    server.shutdown()
    thread.join()
    server.server_close()


def refs(url: str, home: Path) -> dict[str, str]:
    async def main() -> dict[str, str]:
        git = GitMirror(home, validate_remote(url, allow_local=False))
        await git.prepare()
        return await git.remote_refs("refs/heads/main")

    return asyncio.run(main())


@pytest.mark.parametrize("variable", ["GIT_SSL_CAINFO", "SSL_CERT_FILE"])
def test_git_trusts_the_ca_named_in_the_environment(
    variable: str, url: str, authority: Authority, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delenv("GIT_SSL_CAINFO", raising=False)
    monkeypatch.delenv("SSL_CERT_FILE", raising=False)
    with pytest.raises(StackdError, match="certificate"):
        refs(url, tmp_path / "mirror")
    monkeypatch.setenv(variable, str(authority.certificate))
    assert list(refs(url, tmp_path / "mirror")) == ["refs/heads/main"]
