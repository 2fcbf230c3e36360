"""Tests of the version check between a client and a daemon, over a real Unix socket."""

import grpc
import pytest

from stackd import __version__
from stackd.api.control.service import (
    APPLY,
    DOWN,
    SERVICES,
    VERSION,
    WATCH,
    ApplyRequest,
    ApplyResponse,
    DownRequest,
    ListRequest,
    Services,
    VersionResponse,
)
from stackd.api.rpc import codec
from stackd.api.rpc.method import Empty
from stackd.api.rpc.router import handles
from stackd.api.transport.client import Client
from stackd.api.transport.forwarding import CALLER_KEY
from stackd.base.errors import Refused
from tests.support.fakes.control_server import Daemon

AN_APPLY = ApplyRequest(stacks=(), files=())


class Handlers:
    def __init__(self, version):
        self._version = version
        self.calls = []

    @handles(VERSION)
    async def version(self, request, caller):
        self.calls.append(VERSION)
        return VersionResponse(version=self._version, data_dir="/data", pid=1)

    @handles(APPLY)
    async def apply(self, request, caller):
        self.calls.append(APPLY)
        return ApplyResponse(revision="r1", changed=True, services=())

    @handles(SERVICES)
    async def services(self, request, caller):
        self.calls.append(SERVICES)
        return Services(items=())

    @handles(DOWN)
    async def down(self, request, caller):
        self.calls.append(DOWN)
        for progress in ():
            yield progress


@pytest.fixture
def socket_path(tmp_path_factory):
    return tmp_path_factory.mktemp("s") / "sock"


def error_of_call(socket_path, method, fields, version="", forwarded=()):
    """Send a request as another release would, and return the daemon's error, or None."""
    metadata = ((codec.VERSION_KEY, version),) if version else forwarded
    with Daemon(socket_path, Handlers(__version__)), grpc.insecure_channel(f"unix:{socket_path}") as channel:
        try:
            channel.unary_unary(method.path)(codec.encode(fields), metadata=metadata)
        except grpc.RpcError as error:
            return codec.error_in(error.trailing_metadata())
    return None


@pytest.mark.parametrize("version", ["2.0.0", __version__])
def test_a_client_checks_a_supported_daemon_once(socket_path, version):
    handlers = Handlers(version)
    with Daemon(socket_path, handlers), Client(f"unix://{socket_path}") as client:
        client.call(APPLY, AN_APPLY)
        client.call(SERVICES, ListRequest())
    assert handlers.calls == [VERSION, APPLY, SERVICES]


def test_a_client_only_asks_an_outdated_daemon_for_its_version_or_stops_it(socket_path):
    handlers = Handlers("1.6.0")
    with Daemon(socket_path, handlers), Client(f"unix://{socket_path}") as client:
        with pytest.raises(Refused) as refused:
            client.call(APPLY, AN_APPLY)
        with pytest.raises(Refused):
            client.stream(WATCH, ListRequest())
        assert client.call(VERSION, Empty()).version == "1.6.0"
        list(client.stream(DOWN, DownRequest()))
    assert set(handlers.calls) == {VERSION, DOWN}
    assert refused.value.code == "api.version.outdated"
    assert refused.value.message.startswith(f"the daemon at {socket_path} runs stackd 1.6.0, but stackd {__version__}")
    assert refused.value.hint == f"upgrade every node to stackd 2.0 first, and then to {__version__}"


def test_a_daemon_deploys_for_no_client_that_names_no_version(socket_path):
    assert error_of_call(socket_path, APPLY, AN_APPLY, "2.0.0") is None
    error = error_of_call(socket_path, APPLY, AN_APPLY)
    assert error.code == "api.version.outdated"
    assert error.message.startswith("this command runs a stackd before 2.0")
    assert error.hint == f"install stackd {__version__} on this computer"


def test_the_calls_of_other_daemons_need_no_version(socket_path):
    assert error_of_call(socket_path, SERVICES, ListRequest()) is None
    assert error_of_call(socket_path, APPLY, AN_APPLY, forwarded=((CALLER_KEY, b"ann"),)) is None


def test_a_daemon_goes_by_the_version_that_a_client_names(socket_path):
    assert error_of_call(socket_path, SERVICES, {}, __version__) is None
    assert "runs stackd 1.6.0" in error_of_call(socket_path, SERVICES, ListRequest(), "1.6.0").message


def test_a_malformed_request_is_not_blamed_on_the_version(socket_path):
    assert error_of_call(socket_path, SERVICES, [1, 2]).code == "api.message.malformed"
