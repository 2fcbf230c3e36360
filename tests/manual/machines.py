"""Makes the reader's hosts look like machines with stackd installed, for pages that name system paths or the service.

Each host has its own /var/lib/stackd, /etc/default and units. `systemctl` is a stand-in that starts and stops the node's real
daemon with the saved options. tests/vm covers the units under systemd.
"""

import shlex
import shutil
import socketserver
import threading
import time
from contextlib import ExitStack, contextmanager
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler

from stackd.cli.commands.host.unit_file import options_in
from tests.manual.reader import reader_of, serving
from tests.support.hosts.namespaces import NET

_RETRY_SECONDS = 1
_PRIVATE = ("var/lib", "etc/default", "etc/systemd")
_MOUNT = "".join(f'mount --bind "$0/{path}" /{path}; ' for path in _PRIVATE) + 'exec "$@"'


class _Systemctl(BaseHTTPRequestHandler):
    def do_GET(self):
        node, verb = self.server.node, self.path[1:]
        if verb in ("stop", "restart") and node.is_running:
            node.stop()
        if verb in ("start", "restart") and not node.is_running:
            node.options = options_in((node.home / "etc/default/stackd").read_text())
            node.start()
        self.send_response_only(HTTPStatus.GONE if verb == "is-active" and not node.is_running else HTTPStatus.OK)
        self.end_headers()


@contextmanager
def _machine(node):
    for path in _PRIVATE:
        (node.home / path).mkdir(parents=True)
    (node.home / "etc/default/stackd").touch()
    (node.home / "var/lib/stackd").symlink_to(node.data)
    if node.engine:
        (node.home / "var/lib/engine.sock").symlink_to(node.engine.socket)
    node.where = (*node.where, "unshare", "--mount", "sh", "-ec", _MOUNT, str(node.home))
    with socketserver.UnixStreamServer(str(node.home / "var/lib/systemctl.sock"), _Systemctl) as server:
        server.node = node
        threading.Thread(target=server.serve_forever).start()
        try:
            yield
        finally:
            server.shutdown()


@contextmanager
def operator_of(home, nodes=1, **options):
    """Provide a `Reader` of such machines, for whom the pages' network 10.0.0.0/24 is that of the hosts."""
    with reader_of(home, nodes, **options) as user, ExitStack() as stack:
        for node in user.cluster.nodes:
            stack.enter_context(_machine(node))
        user.words["10.0.0."] = f"{NET}."
        user.program("systemctl", 'exec curl -sf --unix-socket /var/lib/systemctl.sock "http://localhost/$1"')
        user.type("export DOCKER_HOST=unix:///var/lib/engine.sock")
        if compose := shutil.which("docker-compose"):
            user.type(f"mkdir -p .docker/cli-plugins; ln -s {compose} .docker/cli-plugins/")
        yield user


def start_daemon(node, command):
    """Restart a node's daemon with the options of a page's `stackd daemon` or `stackd up` command."""
    if node.is_running:
        node.stop()
    node.command, node.options = tuple(shlex.split(command, comments=True)[1:]), ()
    node.start()


def web_stack(**settings):
    """Return a stack with the service `web`, which runs the image `web:1` and converges quickly."""
    deploy = {"update_config": {"monitor": "100ms"}} | settings.pop("deploy", {})
    return {"x-stackd": {"executor": "container"}, "services": {"web": {"image": "web:1", "deploy": deploy, **settings}}}


def deploy_shop(user, **settings):
    """Deploy `shop_web`, which answers "shop" on port 8000."""
    user.image("web:1", serving("shop"))
    user.type(f"stackd apply -f {user.write('shop.yaml', web_stack(**settings))}")


def task_ids(user, service="shop_web"):
    return {task.id for task in user.manager.running_tasks(service)}


def type_until(user, command, text, **options):
    """Repeat a command until its output has a text."""

    def prints():
        return text in user.attempt(command, **options).stdout or time.sleep(_RETRY_SECONDS)

    user.until(prints, f"`{command}` prints {text!r}")
