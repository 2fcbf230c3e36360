"""Helpers that `test_dns_provider.py` shares with other tests."""

from __future__ import annotations

import base64
import subprocess
from contextlib import contextmanager

from stackd.ingress.dns_check import host_resolvers

KEY, WRONG_KEY = (base64.b64encode(letter * 32).decode() for letter in (b"k", b"w"))
SERVER = "127.0.5.3"
ZONE = f"$TTL 1\n@ SOA ns ops 1 60 60 60 1\n@ NS ns\nns A {SERVER}\n"
CONFIG = """
server:
  rundir: {folder}
  listen: [{addresses}]
database:
  storage: {folder}
key:
  - id: acme
    algorithm: hmac-sha256
    secret: {key}
acl:
  - id: acme
    key: acme
    action: update
zone:
  - domain: example.com
    file: {folder}/example.zone
    acl: acme
"""


@contextmanager
def knot(host, folder, *further):
    """Serve example.com inside `host`, also at the address that resolv.conf names, and at the `further` ones."""
    resolver = host_resolvers()[0]
    host.run("ip", "address", "replace", resolver, "dev", "lo")
    (folder / "example.zone").write_text(ZONE)
    addresses = ", ".join((SERVER, resolver, *further))
    (folder / "knot.conf").write_text(CONFIG.format(folder=folder, addresses=addresses, key=KEY))
    with subprocess.Popen([*host.enter, "knotd", "--config", str(folder / "knot.conf")]) as process:
        try:
            yield
        finally:
            process.kill()
