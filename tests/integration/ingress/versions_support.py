"""A real HAProxy in front of two versions, each of which has only its own assets."""

import threading
from collections import Counter
from http.client import HTTPConnection

from msgspec.structs import replace

from stackd.ingress.desired_state import RouteBackend
from tests.support.servers.ingress_proxy import EchoHandler, a_route

OLD = RouteBackend(task="old", address="127.0.2.1", is_outdated=True)
OTHER_OLD = RouteBackend(task="other", address="127.0.2.2", is_outdated=True)
NEW = RouteBackend(task="new", address="127.0.2.3")
UNPROVEN = replace(NEW, relieves=OLD.task)
SUCCESSOR = replace(UNPROVEN, has_passed_check=True)
UPGRADE = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "dGhlIHNhbXBsZSBub25jZQ=="}


class VersionHandler(EchoHandler):
    """Serves `/` and the paths that begin with its version, and fails at those that name it after `drop-` or `error-`.

    While a task is loading, it accepts requests and answers none.
    """

    def do_GET(self):
        version = "new" if self.server.server_address[0] == NEW.address else "old"
        self.server.requests.append(self.path)
        self.server.loaded.wait()
        if f"drop-{version}" in self.path or self.server.has_crashed:
            self.close_connection = True
        elif f"error-{version}" in self.path:
            self.answer(500, "")
        elif self.path.startswith("/unavailable"):
            self.answer(503, "", *([("Retry-After", "60")] if self.path.endswith("-on-purpose") else []))
        elif self.headers["Upgrade"]:
            self.answer(101, "", *UPGRADE.items(), ("Sec-WebSocket-Accept", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="))
            self.close_connection = True
        elif self.path == "/" or self.path.startswith(f"/{version}"):
            self.answer(200, "" if self.command == "HEAD" else version)
        else:
            self.answer(404, "")

    do_HEAD = do_POST = do_GET


class Site:
    def __init__(self, proxy):
        self.proxy = proxy
        self.tasks = {task.task: proxy.start_task(task.address, handler=VersionHandler) for task in (OLD, OTHER_OLD, NEW)}
        for task in self.tasks.values():
            task.has_crashed = False
            task.loaded = threading.Event()
            task.loaded.set()

    def serve(self, *tasks, rules=None, **settings):
        self.proxy.serve(a_route("a.test", rules, servers=tasks, secure=False), **settings)

    def request(self, path, method="GET", times=20, headers=()):
        """Repeat a request on one connection, and return the distinct answers."""
        link = HTTPConnection("127.0.0.1", timeout=30)
        self.proxy.inside(link.connect)
        answers = set()
        for _ in range(times):
            link.request(method, path, headers={"Host": "a.test", **dict(headers)})
            response = link.getresponse()
            assert not [name for name in response.headers if "stackd" in name.lower()]
            body = response.read().decode()
            answers.add(body if response.status == 200 else response.status)
        link.close()
        return answers

    def crash(self, name):
        task = self.tasks[name]
        task.shutdown()
        task.socket.close()
        task.has_crashed = True
        task.loaded.set()

    def asked(self, path):
        return +Counter({name: task.requests.count(path) for name, task in self.tasks.items()})
