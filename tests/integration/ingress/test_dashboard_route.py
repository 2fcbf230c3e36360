"""HAProxy sends the dashboard's requests to the daemon's socket, whatever routes and certificates the stacks have."""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import closing

import pytest
from msgspec.structs import replace

from stackd.agent.daemon_socket import DaemonSocket
from stackd.http.messages import Response
from stackd.http.server import Limits
from stackd.ingress.desired_state import NodeIngress, dashboard_route
from stackd.ingress.haproxy_config import DASHBOARD_SOCKET
from tests.support.servers.ingress_proxy import a_route, certificate_for, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

HOST = "ui.example.test"


def presented_certificate():
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    with context.wrap_socket(socket.create_connection(("127.0.0.1", 443)), server_hostname=HOST) as connection:
        return ssl.DER_cert_to_PEM_cert(connection.getpeercert(True)).encode()


@pytest.mark.parametrize("is_running", [False, True])
def test_neither_a_wildcard_nor_a_certificate_of_a_stack_shadows_the_dashboard(tmp_path, is_running):
    rival = replace(certificate_for.__wrapped__(HOST), host="a.test")
    stacks = NodeIngress(ports=(80, 443), sites=(a_route("*.example.test/page"), a_route("a.test")), chains=(rival,))
    both = replace(stacks, sites=(*stacks.sites, dashboard_route(HOST)), chains=(rival, certificate_for(HOST)))

    def visit():
        with ingress_proxy(tmp_path) as proxy:
            for message in (stacks, both) if is_running else (both,):
                proxy.reconciler.submit(message)
                proxy.reconciler.barrier().result(60)
            assert not proxy.reconciler.warning
            assert {proxy.get(HOST + path).body for path in ("/", "/page/", "/x/../page/")} == {"daemon over https"}
            assert proxy.get(f"http://{HOST}/", x_forwarded_proto="https").status == 308
            assert proxy.inside(presented_certificate) in certificate_for(HOST).pem
            assert proxy.get("a.test").seen

    async def answer(request):
        return Response(200, f"daemon over {request.head.headers['x-forwarded-proto']}".encode())

    async def main():
        # Without a reference, the garbage collector may end the task that serves the socket.
        with closing(DaemonSocket(tmp_path, DASHBOARD_SOCKET, answer, Limits())) as endpoint:
            endpoint.open()
            await asyncio.to_thread(visit)

    asyncio.run(main())
