"""Secrets encrypted in a git repository reach their services, and appear in plaintext nowhere else."""

from __future__ import annotations

import hashlib

import pytest

from tests.integration.node.secret_leaks_support import Secret, files_with
from tests.support.builders.sources import Repository
from tests.support.hosts.node import RunningNode, free_port, http

pytestmark = pytest.mark.needs("git")

_SERVER = """
import hashlib, os, signal, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
given = hashlib.sha256(open("/run/secrets/password", "rb").read()).hexdigest()
settings = open("/run/secrets/settings").read()
token = hashlib.sha256(os.environ["TOKEN"].encode()).hexdigest()
class Answer(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write((given + " " + token + " " + str("port: 5432" in settings)).encode())
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
HTTPServer(("", 80), Answer).serve_forever()
"""


def stack(port: int) -> str:
    """Return a stack file whose service responds with the digests of its secrets."""
    program = "".join(f"        {line}\n" for line in _SERVER.splitlines())
    return f"""\
x-stackd: {{executor: auto}}
services:
  web:
    image: python:3-alpine
    command:
      - python3
      - -c
      - |
{program}
    secrets: [password, settings]
    env_file: prod.env
    ports: ["{port}:80"]
    deploy: {{update_config: {{monitor: 200ms}}, restart_policy: {{delay: 100ms}}}}
secrets:
  password: {{file: "db.yaml#password"}}
  settings: {{file: db.yaml}}
"""


def answer(*given: Secret) -> str:
    return " ".join((*(hashlib.sha256(secret.text.encode()).hexdigest() for secret in given), "True"))


def test_secret_encrypted_in_git_reaches_its_service_and_is_never_leaked(idle_node: RunningNode) -> None:
    node, port = idle_node, free_port()
    node.follows = ("--git", str(node.home / "infra"), "--interval", "1h")  # polls only on `stackd sync`
    repository = Repository(node.home / "infra")
    repository.commit({"README": "nothing yet"})
    node.start()
    first, second, token = Secret(), Secret(), Secret()

    def encrypted(text: str, name: str = "new.yaml") -> str:
        file = node.home / name
        file.write_text(text)
        ended = node.cli("secret", "encrypt", file)
        assert ended.code == 0, ended.err
        return file.read_text()

    def settings(secret: Secret) -> str:
        return encrypted(f"port: 5432\npassword: {secret.text}\n")

    def nowhere(secret: Secret, *pages: tuple[str, ...]) -> None:
        places = [node.data, node.home / "daemon.log", node.home / "infra"]
        if node.engine is not None and secret is not token:  # the Docker Engine stores a container's environment variables
            places.append(node.engine.directory)
        assert files_with(secret.text, *places) == []
        for page in pages:
            ended = node.cli(*page)
            assert secret.text not in ended.out + ended.err, page

    assert node.cli("secret", "keygen").out.startswith("age1")
    variables = encrypted(f"TOKEN={token.text}\n", "new.env")
    repository.commit({"shop.yaml": stack(port), "db.yaml": settings(first), "prod.env": variables})
    plan = ("plan", "-f", str(node.home / "infra/shop.yaml"), "-o", "json")
    nowhere(first, plan)
    assert node.cli("sync").code == 0
    node.converged("shop_web")
    node.eventually(lambda: http(port) == answer(first, token), "the first password is there")
    pages = (("status",), ("service", "inspect", "shop_web", "-o", "json"), ("secret", "ls"), ("events", "--limit", "1000"))
    nowhere(first, plan, *pages)
    nowhere(token, plan, *pages)
    before = [task.id for task in node.tasks("shop_web")]

    changed = settings(second)
    repository.commit({"db.yaml": changed})
    nowhere(second, plan)
    assert node.cli("sync").code == 0
    node.eventually(lambda: http(port) == answer(second, token), "the second password is there")
    node.converged("shop_web")
    after = [task.id for task in node.tasks("shop_web")]
    assert set(before).isdisjoint(after)
    nowhere(second, *pages)

    lines = changed.splitlines(keepends=True)
    for damaged, why in (
        (lines[1:], "SOPS checksum (MAC) mismatch"),
        ([lines[0], lines[1].replace("password", "port2"), *lines[2:]], "db.yaml:2:8: "),
        (lines[:2], "no `sops` section"),
    ):
        repository.commit({"db.yaml": "".join(damaged)})
        ended = node.cli("sync")
        assert (ended.code, why in ended.err) == (1, True), ended.err
        assert "db.yaml" in ended.err
        assert [task.id for task in node.tasks("shop_web")] == after
    assert "db.yaml" in node.cli("status").out
    repository.commit({"db.yaml": changed})
    assert node.cli("sync").code == 0
    assert [task.id for task in node.tasks("shop_web")] == after
