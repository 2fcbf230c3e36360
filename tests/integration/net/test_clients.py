"""Detection of a task's clients in a real network namespace, which has sockets of only one address family."""

import socket
import threading
from unittest.mock import Mock

import pytest

from stackd.agent.executor.network import listeners
from tests.support.hosts.namespaces import network_of_hosts

pytestmark = pytest.mark.needs("root", "net")


@pytest.mark.parametrize("has_sock_diag", [True, False])
@pytest.mark.parametrize(("address", "table"), [("0.0.0.0", "tcp"), ("::", "tcp6")])
def test_a_client_is_found_by_reading_at_most_the_table_of_its_server(address, table, has_sock_diag, monkeypatch):
    if not has_sock_diag:
        monkeypatch.setattr(listeners.sock_diag, "connected_ports", Mock(side_effect=PermissionError))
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
    assert {name for name in read if name.startswith("tcp")} == (set() if has_sock_diag else {table})


def test_a_client_counts_before_its_handshake_is_complete():
    with network_of_hosts(2) as network:
        server, client = network.hosts
        with server.call(lambda: socket.create_server(("0.0.0.0", 8000))) as listener:
            listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 600)  # it stays in SYN_RECV until it sends data
            with client.call(lambda: socket.create_connection((server.address, 8000), timeout=5)):
                assert server.call(lambda: listeners.has_clients(threading.get_native_id(), {8000}))
