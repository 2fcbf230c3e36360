"""Detection of a task's clients in a real network namespace, which has sockets of only one address family."""

import socket
import threading

import pytest

from stackd.agent.executor.network import listeners
from tests.support.hosts.namespaces import network_of_hosts

pytestmark = pytest.mark.needs("root", "net")


@pytest.mark.parametrize(("address", "table"), [("0.0.0.0", "tcp"), ("::", "tcp6")])
def test_a_client_is_found_by_reading_only_the_table_of_its_server(address, table, monkeypatch):
    read = []
    content = listeners._content
    monkeypatch.setattr(listeners, "_content", lambda path: read.append(path.name) or content(path))

    def has_clients():
        return listeners.has_clients(threading.get_native_id(), {8000})

    with network_of_hosts(2) as network:
        server, client = network.hosts
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with server.call(lambda: socket.create_server((address, 8000), family=family, dualstack_ipv6=":" in address)):
            assert not server.call(has_clients)
            with client.call(lambda: socket.create_connection((server.address, 8000), timeout=5)):
                assert server.call(has_clients)
    assert {name for name in read if name.startswith("tcp")} == {table}
