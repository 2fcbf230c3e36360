"""A site on real nodes, each of whose versions has a page and the one script that the page names."""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from typing import Any, NamedTuple

from tests.support.hosts.cluster import Cluster
from tests.support.images.applications import nginx_image

IMAGE = "site:1"
HOST = "shop.test"

_APPLICATION = """
mkdir /tmp/site && cd /tmp/site
echo '<body>page {version} <script src="/app-{version}.js"></script> end' > index.html
echo 'document.write("script {version}")' > app-{version}.js
trap exit QUIT
httpd -f -p 8000 & wait
"""

_NGINX = """
echo 'server { listen 8000; location / { proxy_pass http://web:8000; } }' > /etc/nginx/conf.d/default.conf
exec nginx -g 'daemon off;'
"""


class PageView(NamedTuple):
    version: str
    is_whole: bool


class HashedSite:
    """The stack `shop` on a new cluster, in which every node is an entry node."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.node = cluster[0]
        self.entries = list(range(len(cluster.nodes)))
        cluster.form(managers=1)
        archive = self.node.home / "site.tar"
        archive.write_bytes(nginx_image(IMAGE))
        self.run("image", "push", "--file", str(archive))
        for node in cluster.nodes:
            self.run("node", "update", "--entry", "on", node.name)

    def run(self, *command: str) -> str:
        done = self.node.cli(*command, seconds=180)
        assert done.code == 0, done.err + done.out
        return done.err + done.out

    def file(self, version: str, *, has_nginx: bool = False, monitor: str = "3s", **deploy: Any) -> str:
        """Write the stack file of a version, and return its path. nginx runs on the first node."""
        pace = {"update_config": {"monitor": monitor}, "rollback_config": {"monitor": "3s"}}
        route = {"x-stackd": {"route": {"host": HOST, "port": 8000, "tls": "off"}}}
        web = {"image": IMAGE, "command": ["sh", "-c", _APPLICATION.format(version=version)], "deploy": pace | deploy}
        nginx = {
            "image": IMAGE,
            "command": ["sh", "-c", _NGINX],
            "depends_on": ["web"],
            "deploy": {"placement": {"constraints": [f"node.hostname == {self.node.name}"]}},
        }
        services = {"web": web | {"expose": [8000]}, "nginx": nginx | route} if has_nginx else {"web": web | route}
        path = self.node.home / "shop.yaml"
        path.write_text(json.dumps({"name": "shop", "services": services}))
        return str(path)

    def deploy(self, version: str, **settings: Any) -> str:
        """Deploy a version, wait until every entry node serves it, and return the command's output."""
        output = self.run("apply", "--yes", "-f", self.file(version, **settings))
        self.cluster.eventually(
            lambda: all(self.view(entry) == (version, True) for entry in self.entries), "the site is served"
        )
        return output

    def get(self, path: str, entry: int = 0, seconds: float = 30) -> tuple[int, str]:
        """Return the status and body of a response, or 0 and the error."""
        with closing(HTTPConnection("127.0.0.1", timeout=seconds)) as link:
            try:
                self.cluster[entry].host_of.call(link.connect)
                link.request("GET", path, headers={"Host": HOST})
                response = link.getresponse()
                return response.status, response.read().decode()
            except OSError as error:
                return 0, str(error)

    def view(self, entry: int = 0) -> PageView:
        """Load the page and, a round trip later, its script."""
        status, page = self.get("/", entry)
        time.sleep(0.05)
        if (script := re.search(r"/app-(\w+)\.js", page)) is None:
            return PageView(f"status {status}", is_whole=False)
        return PageView(script[1], is_whole=self.get(script[0], entry)[0] == 200)


@contextmanager
def visitor(view: Callable[[], PageView]) -> Iterator[list[PageView]]:
    """View the site again and again during the block, and collect the results."""
    views = [view()]
    is_over = threading.Event()

    def visit() -> None:
        while not is_over.is_set():
            views.append(view())

    with ThreadPoolExecutor(1) as pool:
        visiting = pool.submit(visit)
        try:
            yield views
        finally:
            is_over.set()
        visiting.result()
