"""A real ingress proxy in a network namespace of its own, with a task that describes each request, and curl as the client."""

from __future__ import annotations

import json
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.engine.state.values import IngressSettings
from stackd.ingress.desired_state import HostCertificate, IngressRoute, NodeIngress, RouteBackend
from stackd.ingress.reconciler import IngressReconciler
from stackd.ingress.requests.keeper import RequestKeeper
from stackd.net.kernel import namespaces
from stackd.security import internal_ca
from stackd.spec.routing.rules import Rules
from tests.support.fakes.ingress_namespace import FakeIngressHost
from tests.support.servers import slow_link

TASK_PORT, AUTH_PORT = 9000, 9001
SLOW_PORTS = {"http": 9080, "https": 9443}
"""The ports that lead to the proxy's over a link with a round trip of 50 ms."""

TASK = RouteBackend(task=TaskId("one"), address="127.0.1.1")
SESSION = "session=valid"


class EchoHandler(BaseHTTPRequestHandler):
    """Answers with the request's path and headers as JSON. Some paths ask for special behaviour."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    server: TaskServer

    def do_GET(self) -> None:
        left = int(self.headers.get("Content-Length", 0))
        while left and (data := self.rfile.read(min(left, 1 << 20))):
            left -= len(data)
        target = self.requestline.split()[1]
        self.server.requests.append(target)
        if target == "/drop":
            self.close_connection = True
            return
        time.sleep(float(target.partition("/sleep/")[2] or 0))
        cookies = [("Set-Cookie", f"part{number}={'x' * 3900}") for number in range(8 if target == "/cookies" else 0)]
        seen = {name.lower(): ", ".join(self.headers.get_all(name) or ()) for name in self.headers}
        body = json.dumps({"path": target, "headers": seen, "port": self.server.server_port})
        self.answer(int(target.partition("/status/")[2] or 200), body, ("X-Frame-Options", "DENY"), *cookies)

    do_POST = do_PUT = do_GET

    def answer(self, status: int, body: str, *headers: tuple[str, str]) -> None:
        self.send_response(status)
        for header in (("Content-Type", "application/json"), ("Content-Length", str(len(body))), *headers):
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body.encode())

    def log_message(self, *_: object) -> None:
        pass


class AuthHandler(EchoHandler):
    """Decides like Authelia, which redirects to its portal, or at /oauth2/auth like oauth2-proxy, which answers 401."""

    def do_GET(self) -> None:
        proto, host, uri, method = (self.headers[f"X-Forwarded-{name}"] for name in ("Proto", "Host", "Uri", "Method"))
        if SESSION in self.headers.get("Cookie", "") + self.headers.get("Authorization", ""):
            self.answer(200, "", ("Remote-User", "ann"), ("X-Other", "private"), ("Set-Cookie", "refreshed=1"))
        elif self.path == "/oauth2/auth":
            self.answer(401, "Unauthorized")
        else:
            portal = f"https://auth.test/?rd={proto}://{host}{uri}&rm={method}"
            self.answer(302, "Found", ("Location", portal), ("Set-Cookie", "a=1"), ("Set-Cookie", "b=2"))


class TaskServer(ThreadingHTTPServer):
    """A task. `requests` has the paths that reached it, and `errors` the exceptions on its connections."""

    request_queue_size = 256

    def __init__(self, address: tuple[str, int], handler: type[EchoHandler]) -> None:
        super().__init__(address, handler)
        self.requests: list[str] = []
        self.errors: list[str] = []
        self.open_connections: set[Any] = set()
        threading.Thread(target=self.serve_forever, args=(0.02,), daemon=True).start()

    def process_request(self, request: Any, client_address: Any) -> None:
        self.open_connections.add(request)
        super().process_request(request, client_address)

    def close_request(self, request: Any) -> None:
        self.open_connections.discard(request)
        super().close_request(request)

    def handle_error(self, *_: object) -> None:
        self.errors.append(repr(sys.exception()))


class Response(NamedTuple):
    status: int
    headers: dict[str, list[str]]
    body: str

    @property
    def seen(self) -> Any:
        """Return the request as the task saw it."""
        assert self.status == 200, self
        return json.loads(self.body)


def a_route(name: str, rules: Rules | None = None, **fields: Any) -> IngressRoute:
    """Return a route for `HOST[/PATH]` that leads to the echo task over HTTPS."""
    host, _, path = name.partition("/")
    defaults = {"service": "web", "port": TASK_PORT, "secure": True, "servers": (TASK,)}
    return IngressRoute(host=host, path=f"/{path}", rules=rules, **defaults | fields)


@cache
def _root() -> tuple[bytes, bytes]:
    return internal_ca.new_root("c", Instant(time.time_ns()))


@cache
def certificate_for(host: str) -> HostCertificate:
    return HostCertificate(host=host, pem=b"".join(internal_ca.issue(*_root(), host, Instant(time.time_ns()))))


class ProxyUnderTest:
    """The proxy on ports 80 and 443 of its namespace. `enter` is the command prefix that runs a program there."""

    def __init__(self, folder: Path, stack: ExitStack) -> None:
        self.folder, self._stack, self._namespace = folder, stack, folder / "namespace"
        namespaces.make(self._namespace)
        stack.callback(namespaces.remove, self._namespace)
        # Tests set that variable for HAProxy, whose libraries may not fit the clients.
        self.enter = ("env", "-u", "LD_LIBRARY_PATH", "nsenter", f"--net={self._namespace}")
        subprocess.run([*self.enter, "ip", "link", "set", "lo", "up"], check=True)
        self.task, self.auth = self.start_task(TASK.address), self.start_task(TASK.address, AUTH_PORT, AuthHandler)
        self.host = FakeIngressHost(folder)
        self.start_daemon()
        stack.callback(self._remove)
        self._is_slow = False

    def start_daemon(self) -> None:
        """Start the daemon's side of the proxy. It adopts a running HAProxy when it gets routes."""
        self.requests = RequestKeeper(self.folder / "requests")
        self.reconciler = IngressReconciler(self.host, self.folder / "access.log", requests=self.requests)
        self.inside(self.reconciler.open)  # the reconciler's thread stays in the namespace

    def stop_daemon(self) -> None:
        self.reconciler.close()
        self.requests.close()

    def _remove(self) -> None:
        self.reconciler.remove()
        self.requests.close()

    def inside[T](self, function: Callable[[], T]) -> T:
        return namespaces.inside(str(self._namespace), function)

    def start_task(self, address: str, port: int = TASK_PORT, handler: type[EchoHandler] = EchoHandler) -> TaskServer:
        server = self._stack.enter_context(self.inside(lambda: TaskServer((address, port), handler)))
        self._stack.callback(server.shutdown)
        return server

    def add_slow_link(self) -> None:
        """Send all further requests over a link with a round trip of 50 ms."""
        ports = (f"{SLOW_PORTS['http']}:80", f"{SLOW_PORTS['https']}:443")
        command = [*self.enter, sys.executable, slow_link.__file__, "50", *ports]
        relay = self._stack.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE))
        self._stack.callback(relay.terminate)
        assert relay.stdout is not None
        relay.stdout.readline()
        self._is_slow = True

    def serve(self, *routes: IngressRoute, **settings: Any) -> None:
        """Make the proxy serve exactly these routes, and wait until it does."""
        chains = tuple(map(certificate_for, {route.host for route in routes if route.secure}))
        self.reconciler.submit(NodeIngress(ports=(80, 443), sites=routes, chains=chains, settings=IngressSettings(**settings)))
        self.reconciler.barrier().result(60)

    def get(self, url: str, *options: str, source: str = "127.0.0.1", **headers: str) -> Response:
        """Request `url` with curl, by default over HTTPS. The path is sent as it is written."""
        url = url if "://" in url else f"https://{url}"
        port = SLOW_PORTS[url.partition(":")[0]] if self._is_slow else ""
        named = [word for name, value in headers.items() for word in ("-H", f"{name.replace('_', '-')}: {value}")]
        fixed = ("-skg", "--path-as-is", "--noproxy", "*", "-m", "60", "-w", "%{stderr}%{http_code} %{header_json}")
        command = [*self.enter, "curl", *fixed, "--connect-to", f"::127.0.0.1:{port}", "--interface", source, *named, *options]
        done = subprocess.run([*command, url], capture_output=True, text=True, check=False)
        status, _, received = done.stderr.partition(" ")
        return Response(int(status), json.loads(received) if int(status) else {}, done.stdout)


@contextmanager
def ingress_proxy(folder: Path) -> Iterator[ProxyUnderTest]:
    with ExitStack() as stack:
        yield ProxyUnderTest(folder, stack)
