"""Ingress proxy scenario, run in its own network namespace: real clients use it through changes and failures. Prints JSON."""

from __future__ import annotations

import json
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import grpc

from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.ingress.desired_state import HostCertificate, IngressRoute, NodeIngress, RouteBackend
from stackd.ingress.haproxy_runtime import HaproxyRuntime
from stackd.ingress.reconciler import IngressReconciler
from stackd.security import internal_ca
from tests.support.fakes.ingress_namespace import FakeIngressHost

PORTS = (8080, 8443)
KEPT, GRPC, SOCKET = "127.0.1.7", "127.0.1.8", "127.0.1.9"
REQUESTS = 200
SLOW_HAS_ARRIVED, SLOW_MAY_END = threading.Event(), threading.Event()


class AddressHandler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_GET(self) -> None:
        if self.path == "/slow":
            SLOW_HAS_ARRIVED.set()
            SLOW_MAY_END.wait()
        body = self.server.server_address[0].encode()  # type: ignore[union-attr]
        self.send_response(200)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_: object) -> None:
        pass


class QuietHttpServer(ThreadingHTTPServer):
    def handle_error(self, *_: object) -> None:
        """Ignore errors from HAProxy's health checks, which connect and send nothing."""


class GrpcHandler(grpc.GenericRpcHandler):
    def service(self, details: Any) -> Any:
        if details.method == "/a/echo":
            return grpc.unary_unary_rpc_method_handler(lambda request, _: request)
        return grpc.unary_stream_rpc_method_handler(lambda _request, _: (time.sleep(0.1) or b"x" for _ in range(5)))


def serve_websocket(listener: socket.socket) -> None:
    """Serve a WebSocket echo. The accept header matches the fixed key of this test's client."""
    while True:
        client, _ = listener.accept()
        if b"Upgrade" not in client.recv(4096):
            client.close()
            continue
        accept = "Sec-WebSocket-Accept: s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
        client.sendall(f"HTTP/1.1 101 Go\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n{accept}\r\n\r\n".encode())
        while data := client.recv(4096):
            client.sendall(data)


class KeepAliveServer:
    """A backend that closes idle connections after two seconds, like gunicorn. `closed_by` records which side closed each."""

    def __init__(self) -> None:
        self.connections = 0
        self.closed_by: list[str] = []
        threading.Thread(target=self._accept, args=(socket.create_server((KEPT, 9000)),), daemon=True).start()

    def _accept(self, listener: socket.socket) -> None:
        while True:
            threading.Thread(target=self._serve, args=(listener.accept()[0],), daemon=True).start()

    def _serve(self, client: socket.socket) -> None:
        client.settimeout(2)
        requests, who = 0, "proxy"
        try:
            while client.recv(4096):
                self.connections += not requests
                requests += 1
                client.sendall(b"HTTP/1.1 204 No Content\r\n\r\n")
        except OSError as error:
            who = "task" if isinstance(error, TimeoutError) else who
        self.closed_by += [who] if requests else []
        client.close()


def kept_connections() -> dict[str, Any]:
    """Send many requests and then go idle. Return whether backend connections were reused, and which side closed them."""
    task, client = KeepAliveServer(), HTTPConnection("127.0.0.1", 8080, timeout=5)
    until(lambda: get("http://kept.test:8080/", "-w", "%{http_code}") == "204", "the proxy has found the task")
    for _ in range(REQUESTS):
        client.request("GET", "/", headers={"Host": "kept.test"})
        client.getresponse().read()
    until(lambda: len(task.closed_by) == task.connections, "no connection is left")
    return {"are_reused": task.connections < REQUESTS, "closed_by": sorted(set(task.closed_by))}


def site(host: str, *addresses: str, path: str = "/", **more: Any) -> IngressRoute:
    servers = tuple(RouteBackend(task=TaskId(f"t{address[-1]}"), address=address) for address in addresses)
    return IngressRoute(host=host, path=path, service=f"{host}{path}", port=9000, servers=servers, **more)


def get(url: str, *options: str) -> str:
    command = ["curl", "-s", "--max-time", "5", "--resolve", "*:8080:127.0.0.1", *options, url]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def until(condition: Any, what: str) -> None:
    deadline = time.monotonic() + 15
    while not condition():
        assert time.monotonic() < deadline, what
        time.sleep(0.05)


def main(folder: str) -> None:
    for number in (1, 2, 3):
        threading.Thread(target=QuietHttpServer((f"127.0.1.{number}", 9000), AddressHandler).serve_forever, daemon=True).start()
    threading.Thread(target=serve_websocket, args=(socket.create_server((SOCKET, 9000)),), daemon=True).start()
    calls = grpc.server(ThreadPoolExecutor(4), handlers=(GrpcHandler(),))
    calls.add_insecure_port(f"{GRPC}:9000")
    calls.start()

    def apply(
        proxy: IngressReconciler, *sites: IngressRoute, complete: bool = False, chains: tuple[HostCertificate, ...] = ()
    ) -> None:
        proxy.submit(NodeIngress(ports=PORTS, complete=complete, sites=sites, chains=chains))
        proxy.barrier().result(20)

    root, key = internal_ca.new_root("c", Instant(time.time_ns()))
    chain = HostCertificate(host="rpc.test", pem=b"".join(internal_ca.issue(root, key, "rpc.test", Instant(time.time_ns()))))
    rpc = site("rpc.test", GRPC, http2=True, secure=True)
    sites = (site("a.test", "127.0.1.1"), site("a.test", "127.0.1.2", path="/api"), site("*.w.test", "127.0.1.3"))
    proxy, runtime, results = IngressReconciler(FakeIngressHost(Path(folder))), HaproxyRuntime(Path(folder)), {}
    proxy.open()
    apply(proxy, *sites, site("ws.test", SOCKET), rpc, complete=True, chains=(chain,))
    urls = ("a.test:8080/", "a.test:8080/api", "a.test:8080/api/x", "a.test:8080/apix", "b.w.test:8080/", "no.test:8080/")
    results["paths"] = [get(f"http://{url}")[:12] for url in urls]
    odd = (site("odd.test", "127.0.1.2", path="/a;v=1"), site("odd.test", "127.0.1.2", path="/a\\b"))
    apply(proxy, *odd, site("bad.test", "127.0.1.1", path="/a\nb"))
    results["odd"] = [get(f"http://odd.test:8080{one.path}") for one in odd]
    results["warning"] = proxy.warning
    apply(proxy, IngressRoute(host="bad.test", path="/a\nb"))
    apply(proxy, *(IngressRoute(host=one.host, path=one.path) for one in odd))
    results["odd_removed"] = [proxy.warning, "odd" in runtime._send(f"show map {folder}/routes.map")]
    apply(proxy, site("kept.test", KEPT))
    results["kept"] = kept_connections()

    options = (("grpc.ssl_target_name_override", "rpc.test"), ("grpc.default_authority", "rpc.test"))
    channel = grpc.secure_channel("127.0.0.1:8443", grpc.ssl_channel_credentials(root), options)
    results["call"] = channel.unary_unary("/a/echo")(b"hi", timeout=5).decode()
    stream = channel.unary_stream("/a/stream")(b"", timeout=10)
    client = socket.create_connection(("127.0.0.1", 8080), 5)
    wanted = "Upgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ=="
    client.sendall(f"GET / HTTP/1.1\r\nHost: ws.test\r\nConnection: Upgrade\r\n{wanted}\r\n\r\n".encode())
    client.recv(4096)

    slow = subprocess.Popen(
        ["curl", "-s", "-H", "Host: a.test", "http://127.0.0.1:8080/slow"], stdout=subprocess.PIPE, text=True
    )
    until(SLOW_HAS_ARRIVED.is_set, "the slow request is under way")
    apply(proxy, site("a.test", "127.0.1.3"))
    results["after_change"] = get("http://a.test:8080/")
    SLOW_MAY_END.set()
    results["finishes"] = slow.communicate(timeout=5)[0]
    client.sendall(b"still there")
    results["websocket"] = client.recv(4096).decode()
    results["stream"] = len(list(stream))

    pid = runtime.info()["Pid"]
    proxy.close()
    results["without_us"] = get("http://a.test:8080/")
    proxy = IngressReconciler(FakeIngressHost(Path(folder)))
    proxy.open()
    apply(proxy, *sites, complete=True)
    results["found_again"] = runtime.info()["Pid"] == pid
    runtime._send(f"clear map {folder}/routes.map")
    until(lambda: get("http://a.test:8080/") == "127.0.1.1", "what somebody has cleared is back")
    os.kill(int(pid), signal.SIGKILL)
    until(lambda: get("http://a.test:8080/") == "127.0.1.1", "a proxy that has died is back")
    proxy.remove()
    results["removed"] = get("http://a.test:8080/")
    print(json.dumps(results), flush=True)
    os._exit(0)  # gRPC's threads may never exit


if __name__ == "__main__":
    main(sys.argv[1])
