"""What the installer sends to a server."""

import hashlib
from types import SimpleNamespace

import pytest

from stackd.base.errors import StackdError
from stackd.cli.commands.launch.target import LAUNCH
from stackd.cli.servers import payload
from stackd.cli.servers.installation import Installation
from stackd.cli.servers.payload import Payload


@pytest.fixture
def server():
    def follow(*command, stdin, on_line):
        server.runs.append((command[4:], stdin))
        return 0, []

    server = SimpleNamespace(destination="root@east", purpose=LAUNCH, as_root=(), runs=[], ssh=SimpleNamespace(follow=follow))
    return server


@pytest.mark.parametrize(("given", "package"), [(None, b"assembled for arm64"), (b"the user's file", b"the user's file")])
def test_the_package_is_sent_once_and_installed_by_its_digest(server, monkeypatch, given, package):
    monkeypatch.setattr(payload, "_assemble", lambda architecture: f"assembled for {architecture}".encode())
    installation = Installation(server, Payload("2.1.0", "arm64", given=given))
    installation.prepare()
    installation.install()
    digest = hashlib.sha256(package).hexdigest()
    assert [(arguments[:2], stdin.endswith(package)) for arguments, stdin in server.runs] == [
        (("prepare", digest), True),
        (("install", digest), False),
    ]


def test_a_failed_assembly_runs_nothing_on_the_server(server, monkeypatch):
    def fail(_):
        raise StackdError("server.assemble", "offline")

    monkeypatch.setattr(payload, "_assemble", fail)
    with pytest.raises(StackdError, match="offline"):
        Installation(server, Payload("2.1.0", "amd64")).prepare()
    assert server.runs == []
