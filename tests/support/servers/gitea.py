"""A real Gitea, by default on the loopback address, with the user `example` and its private repository `shop`."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import urlsplit

from tests.support.hosts.node import NOBODY, WAIT_SECONDS, poll_until

ADDRESS = "https://127.0.0.1:3000"
REPOSITORY = "example/shop"

_SCOPES = "write:user,write:repository,write:issue"
_SETTINGS = """
[server]
PROTOCOL = {scheme}
HTTP_ADDR = {host}
HTTP_PORT = {port}
ROOT_URL = {scheme}://{host}:{port}
OFFLINE_MODE = true
CERT_FILE = ../cert.pem
KEY_FILE = ../key.pem
DISABLE_SSH = true
[database]
DB_TYPE = sqlite3
[security]
INSTALL_LOCK = true
[cron.update_checker]
ENABLED = false
[actions]
ENABLED = false
"""


class Gitea:
    """`create_token` returns a further token with the given scopes."""

    def __init__(self, enter, address, certificate, token, create_token):
        self.create_token = create_token
        self._enter, self.address, self.certificate, self.token = enter, address, certificate, token

    def api(self, path, body=None, method="POST"):
        """Return the response to a GET, or to a POST of `body`, or None if the request fails."""
        options = ["-sf", "--noproxy", "*", "--cacert", self.certificate, "-H", f"Authorization: token {self.token}"]
        options += ["-X", method, "--json", json.dumps(body)] if body else []
        done = subprocess.run(
            [*self._enter, "curl", *options, f"{self.address}/api/v1/{path}"], capture_output=True, check=False
        )
        return json.loads(done.stdout or "null")

    def add_webhook(self, url, secret, roots, content_type="json"):
        """Send the repository's pushes to `url`. Gitea reads the trusted `roots` when it first needs them."""
        self.certificate.with_name("roots.pem").write_text(roots)
        config = {"url": url, "secret": secret, "content_type": content_type}
        assert self.api(f"repos/{REPOSITORY}/hooks", {"type": "gitea", "active": True, "events": ["push"], "config": config})

    def statuses(self, commit, context):
        """Return every status of that name that a commit has had, oldest first."""
        found = self.api(f"repos/{REPOSITORY}/statuses/{commit}?limit=50") or ()
        return sorted((one for one in found if one["context"] == context), key=lambda one: one["id"])


@contextmanager
def gitea_server(enter=(), address=ADDRESS, names=None):
    """Run Gitea in the namespace that the command `enter` selects. It refuses to run as root, which runs it as nobody.

    `names` has the address of each host name to which it may send webhooks. Without any, it may send them to its own host.
    """
    with tempfile.TemporaryDirectory(prefix="gitea-") as folder:
        home = Path(folder)
        url = urlsplit(address)
        settings = _SETTINGS.format(scheme=url.scheme, host=url.hostname, port=url.port)
        with_names = ()
        if names:
            (home / "hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{names[name]} {name}\n" for name in names))
            with_names = ("unshare", "--mount", "sh", "-c", f'mount --bind {home}/hosts /etc/hosts && exec "$@"', "sh")
            settings += f"[webhook]\nALLOWED_HOST_LIST = {','.join(names)}\n"
        else:
            settings += "[webhook]\nALLOWED_HOST_LIST = loopback\n"
        (home / "app.ini").write_text(settings)
        for path in (home, home / "app.ini"):
            os.chown(path, os.geteuid() or NOBODY, -1)
        user = [] if os.geteuid() else ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
        program = [
            *enter,
            *with_names,
            *user,
            shutil.copy(shutil.which("gitea"), home),
            "--work-path",
            home,
            "--config",
            home / "app.ini",
        ]
        place = {"cwd": home, "env": {"PATH": "/usr/bin:/bin:/usr/sbin", "HOME": folder, "USER": "nobody"}}
        place["env"]["SSL_CERT_FILE"] = f"{home}/roots.pem"

        def run(command):
            return subprocess.check_output([*program, *command.split()], text=True, **place)

        run(f"cert --host {url.hostname} --ca --ecdsa-curve P256")
        run("migrate")
        run("admin user create --username example --random-password --email a@example.org --must-change-password=false")

        def create_token(scopes):
            return run(f"admin user generate-access-token --username example -t {scopes} --scopes {scopes} --raw").split()[-1]

        token = create_token(_SCOPES)
        with (home / "output").open("w") as log, subprocess.Popen([*program, "web"], stdout=log, stderr=log, **place) as server:
            try:
                gitea = Gitea(enter, address, home / "cert.pem", token, create_token)
                poll_until(lambda: gitea.api("version"), "Gitea", WAIT_SECONDS, (home / "output").read_text)
                assert gitea.api("user/repos", {"name": "shop", "private": True, "default_branch": "main"})
                yield gitea
            finally:
                server.kill()
