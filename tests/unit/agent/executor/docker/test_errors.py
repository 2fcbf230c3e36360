"""Error messages for containers that Docker fails to start."""

from __future__ import annotations

import os
import socket

import pytest

from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.errors import translate_errors
from stackd.base.errors import TaskFault

PREAMBLE = "driver failed programming external connectivity on endpoint shop_web.1.x (bc78c650): "


def fault_of(message: str) -> TaskFault:
    with pytest.raises(TaskFault) as raised, translate_errors("agent.docker.start"):
        raise DockerApiError(500, PREAMBLE + message)
    return raised.value


@pytest.mark.parametrize(
    ("protocol", "words"),
    [
        ("tcp", "Error starting userland proxy: listen tcp4 0.0.0.0:{}: bind: address already in use"),
        ("udp", "Error starting userland proxy: listen udp6 [::]:{}: bind: address already in use"),
        ("tcp", "failed to bind host port for 0.0.0.0:{}:172.17.0.2:80/tcp: address already in use"),
        ("udp", "failed to bind host port 127.0.0.1:{}/udp: address already in use"),
    ],
)
def test_docker_port_conflict_names_the_process_that_holds_the_port(protocol: str, words: str) -> None:
    with socket.socket(type=socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM) as own:
        own.bind(("127.0.0.1", 0))
        if protocol == "tcp":
            own.listen()
        port = own.getsockname()[1]
        fault = fault_of(words.format(port))
    assert fault.code == "agent.docker.port_in_use"
    assert fault.message.startswith(f"port {port}/{protocol} is already in use on this host (by ")
    assert fault.message.endswith(f", process {os.getpid()})")


@pytest.mark.parametrize(
    ("code", "words"),
    [("agent.docker.port_in_use", "Bind for 0.0.0.0:80 failed: port is already allocated"), ("agent.docker.start", "no way")],
)
def test_other_docker_start_errors_keep_dockers_message(code: str, words: str) -> None:
    fault = fault_of(words)
    assert (fault.code, fault.message) == (code, PREAMBLE + words)
