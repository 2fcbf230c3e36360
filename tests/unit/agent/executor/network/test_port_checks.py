"""Tests of the check of a task's published ports before its predecessor stops."""

import errno
import os
import socket

import pytest
from msgspec.structs import replace

from stackd.agent.executor.base import LocalTasks
from stackd.agent.executor.network.port_checks import find_unusable_port
from stackd.spec.stack import Port


@pytest.fixture(params=["tcp", "udp"])
def busy(request):
    """Yield a port on which this process listens."""
    with socket.socket(type=socket.SOCK_STREAM if request.param == "tcp" else socket.SOCK_DGRAM) as holder:
        holder.bind(("127.0.0.1", 0))
        if request.param == "tcp":
            holder.listen()
        yield Port(target=80, published=holder.getsockname()[1], protocol=request.param)


def test_port_of_another_program_is_busy(busy):
    assert find_unusable_port([Port(target=80), busy], LocalTasks()) == (busy, errno.EADDRINUSE)


def test_same_number_on_another_address_is_free(busy):
    assert find_unusable_port([replace(busy, host_ip="127.0.0.2")], LocalTasks()) is None


def test_port_that_a_task_publishes_counts_as_free(busy):
    assert find_unusable_port([busy], LocalTasks(ports=frozenset({(busy.protocol, busy.published)}))) is None


def test_port_on_which_a_task_listens_in_the_hosts_network_counts_as_free(busy):
    assert find_unusable_port([busy], LocalTasks(pids=frozenset({os.getpid()}))) is None


def test_port_of_an_outgoing_connection_counts_as_free():
    with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as client:
        assert find_unusable_port([Port(target=80, published=client.getsockname()[1])], LocalTasks()) is None


def test_address_that_the_host_lacks_is_unusable():
    port = Port(target=80, published=18080, host_ip="203.0.113.77")
    assert find_unusable_port([port], LocalTasks()) == (port, errno.EADDRNOTAVAIL)
