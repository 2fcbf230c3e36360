"""The git repository from which the trial's cluster deploys. Its files are laid out as `stackd launch` leaves them."""

from __future__ import annotations

import contextlib
import shutil

import yaml

from tests.support.servers.git import HTTPS_PORT, https_server
from tests.vm.guest import AS_NEIGHBOR, output_of
from tests.vm.image import GATEWAY

STACK = "shop"

_TOKEN = "some-token"
_SETTINGS = {"dialect": "compose", "stacks": {STACK: {"files": ["compose.yaml", "compose.stackd.yaml"]}}}


class Repository:
    def __init__(self, directory):
        self._directory = directory
        self.checkout = directory / "checkout"
        self._certificate = directory / "certificate.pem"
        self._key = directory / "key.pem"
        self._token = directory / "token"

    @property
    def source_options(self):
        """Return the options of `stackd source add`. Each push is followed by a sync, so nothing needs to poll."""
        login = ("--username", "deploy", "--token-file", self._token, "--ca", self._certificate)
        return ("--git", f"https://{GATEWAY}:{HTTPS_PORT}/{STACK}.git", "--interval", "1h", *login)

    def create(self, compose):
        shutil.rmtree(self._directory, ignore_errors=True)
        self._directory.mkdir()
        self._token.write_text(_TOKEN)
        request = f"req -x509 -newkey rsa:2048 -nodes -subj /CN=git -addext subjectAltName=IP:{GATEWAY}"
        output_of("openssl", *request.split(), "-out", self._certificate, "-keyout", self._key)
        origin = self._directory / f"{STACK}.git"
        output_of("git", "init", "--bare", "--initial-branch=main", origin)
        output_of("git", "clone", "-c", "user.name=test", "-c", "user.email=test@example.org", origin, self.checkout)
        (self.checkout / ".stackd.yaml").write_text(yaml.safe_dump(_SETTINGS))
        (self.checkout / "compose.yaml").write_text(yaml.safe_dump(compose))
        (self.checkout / "compose.stackd.yaml").write_text(yaml.safe_dump({"services": {"db": {"x-stackd": {}}}}))

    def serving(self):
        return https_server(AS_NEIGHBOR, self._directory, (self._certificate, self._key), _TOKEN)

    @contextlib.contextmanager
    def editing_overlay(self):
        path = self.checkout / "compose.stackd.yaml"
        overlay = yaml.safe_load(path.read_text())
        yield overlay
        path.write_text(yaml.safe_dump(overlay))

    def set_mirror(self, size_mib):
        """Write the key, or with a size of 0 remove it."""
        with self.editing_overlay() as overlay:
            overlay["services"]["db"]["x-stackd"]["volumes"] = {"mirror": f"{size_mib}MiB"} if size_mib else {}

    def push(self, message):
        for command in (("add", "--all"), ("commit", "--allow-empty", "--message", message), ("push", "origin", "HEAD")):
            output_of("git", "-C", self.checkout, *command)
