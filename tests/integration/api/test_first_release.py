"""Programs written against the first release call one client method for each RPC."""

import inspect

import pytest

from stackd.api.control.service import NODES, REMOVE_STACK, WATCH, ListRequest, NameRequest, Nodes, Services
from stackd.api.rpc.method import Empty
from stackd.api.rpc.router import handles
from stackd.api.transport.client import Client
from stackd.api.transport.first_release import FirstReleaseMethods
from tests.support.fakes.control_server import Daemon
from tests.support.fakes.control_service import a_node


class Handlers:
    def __init__(self):
        self.removed = []

    @handles(NODES)
    async def nodes(self, request, caller):
        return Nodes(items=(a_node(),))

    @handles(REMOVE_STACK)
    async def remove_stack(self, request, caller):
        self.removed.append(request.name)
        return Empty()

    @handles(WATCH)
    async def watch(self, request, caller):
        yield Services(items=())


def test_legacy_per_rpc_client_methods_return_a_response_a_stream_or_none(tmp_path):
    handlers = Handlers()
    with Daemon(tmp_path / "sock", handlers) as daemon, Client(f"unix://{daemon.path}") as client:
        assert client.nodes().items == (a_node(),)
        assert client.remove_stack(NameRequest(name="shop")) is None
        assert list(client.watch(ListRequest())) == [Services(items=())]
    assert handlers.removed == ["shop"]


@pytest.mark.parametrize("name", [name for name in vars(FirstReleaseMethods) if not name.startswith("_")])
def test_legacy_per_rpc_client_method_refers_to_an_existing_rpc(name):
    class Recorder(FirstReleaseMethods):
        call = stream = staticmethod(lambda method, request: method)

    shortcut = getattr(Recorder(), name)
    takes_request = bool(inspect.signature(shortcut).parameters)
    method = shortcut(None) if takes_request else shortcut()
    assert (method.request is not Empty) == takes_request
