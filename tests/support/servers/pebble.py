"""Pebble, an ACME server for tests, and the DNS server that it queries, both on a test address."""

from __future__ import annotations

import contextlib
import json
import os
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from tests.support.servers import dns_zone


class PebbleServer:
    """A Pebble ACME server with its files in `folder`. The file `zone` holds TXT records, and `enter` is the command prefix
    that enters its host.
    """

    def __init__(self, folder: Path, address: str, enter: Sequence[str]) -> None:
        self.address = address
        self.directory = f"https://{address}:14000/dir"
        self.roots = folder / "pebble.crt"
        """CA certificate for Pebble's own HTTPS endpoint."""
        self.zone = folder / "zone"
        self.enter = enter
        self._log = folder / "pebble.log"

    @property
    def orders(self) -> int:
        """Return the number of certificate orders that Pebble has accepted."""
        return self._log.read_text().count("Added order")

    def wait_until_ready(self) -> None:
        probe = [*self.enter, "curl", "--silent", "--max-time", "2", "--cacert", str(self.roots), self.directory]
        deadline = time.monotonic() + 20
        while subprocess.run(probe, capture_output=True, check=False).returncode:
            assert time.monotonic() < deadline, self._log.read_text()
            time.sleep(0.05)


@contextlib.contextmanager
def pebble_server(
    folder: Path,
    address: str,
    default_address: str,
    enter: Sequence[str] = (),
    mac_keys: Mapping[str, str] | None = None,
    resolver: str = "",
) -> Iterator[PebbleServer]:
    """Run Pebble with a DNS server that resolves all names to `default_address`. With `mac_keys`, by key ID, it requires
    external account binding. As by default, it rejects a share of the valid nonces.

    It queries `resolver` instead, if that is given.

    Authorizations are reused, as at Let's Encrypt, so a test of a challenge needs a new name. (With reuse disabled, Pebble
    still reuses one in a hundred.)
    """
    found = PebbleServer(folder, address, enter)
    subprocess.run(
        f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -subj /CN=pebble "
        f"-addext subjectAltName=IP:{address} -keyout pebble.key -out pebble.crt",
        shell=True,
        check=True,
        capture_output=True,
        cwd=folder,
    )
    places = {"listenAddress": f"{address}:14000", "managementListenAddress": f"{address}:15000"}
    files = {"certificate": "pebble.crt", "privateKey": "pebble.key", "httpPort": 80, "tlsPort": 443}
    binding = {"externalAccountBindingRequired": True, "externalAccountMACKeys": mac_keys} if mac_keys else {}
    (folder / "pebble.json").write_text(json.dumps({"pebble": {**places, **files, **binding}}))
    with (folder / "pebble.log").open("wb") as log:
        pebble = subprocess.Popen(
            [*enter, "pebble", "-config", "pebble.json", "-dnsserver", f"{resolver or address}:53"],
            stdout=log,
            stderr=log,
            cwd=folder,
            env={**os.environ, "PEBBLE_VA_NOSLEEP": "1", "PEBBLE_AUTHZREUSE": "100"},
        )
    try:
        with name_server(address, found.zone, enter, default_address):
            found.wait_until_ready()
            yield found
    finally:
        pebble.kill()
        pebble.wait()


@contextlib.contextmanager
def name_server(address: str, zone: Path, enter: Sequence[str] = (), default_address: str = "192.0.2.1") -> Iterator[None]:
    """Run the test DNS server at `address` within the context."""
    command = [*enter, sys.executable, dns_zone.__file__, address, str(zone), default_address]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as server:
        try:
            assert server.stdout is not None
            assert server.stdout.readline(), "the DNS server did not start"
            yield
        finally:
            server.kill()
