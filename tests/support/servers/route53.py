"""A stand-in for the few calls of Amazon Route 53 that an ACME challenge needs, for the zone example.com."""

from __future__ import annotations

import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

OPTIONS = {"auth_access_key": "dummy-key", "auth_access_secret": "dummy-secret", "zone": "example.com"}
REFUSAL = "this key may not change the zone"

_ZONES = "<HostedZones><HostedZone><Id>/hostedzone/Z1</Id><Name>example.com.</Name></HostedZone></HostedZones>"


class Route53(HTTPServer):
    """`record` is the XML of the zone's only record set, or ""."""

    record = ""
    is_read_only = False

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"

    @property
    def environment(self) -> dict[str, str]:
        """Return the variables that keep boto3 from asking anything but this server."""
        files = dict.fromkeys(("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"), "/dev/null")
        endpoint = {"AWS_ENDPOINT_URL": self.url, "AWS_DEFAULT_REGION": "us-east-1"}  # only the real one needs no region
        return {**endpoint, "AWS_EC2_METADATA_DISABLED": "true", "no_proxy": "*", **files}


class _Handler(BaseHTTPRequestHandler):
    server: Route53

    def do_GET(self) -> None:
        records = f"<ResourceRecordSets>{self.server.record}</ResourceRecordSets>"
        self._answer(records if "rrset" in self.path else _ZONES)

    def do_POST(self) -> None:
        change = self.rfile.read(int(self.headers["Content-Length"])).decode()
        if not self.server.is_read_only:
            (record,) = re.findall("<ResourceRecordSet>.*</ResourceRecordSet>", change)
            self.server.record = "" if "<Action>DELETE" in change else record
        self._answer("", is_allowed=not self.server.is_read_only)

    def _answer(self, content: str, *, is_allowed: bool = True) -> None:
        is_allowed = is_allowed and OPTIONS["auth_access_key"] in self.headers.get("Authorization", "")
        error = f"<Error><Code>AccessDenied</Code><Message>{REFUSAL}</Message></Error>"
        self.send_response(200 if is_allowed else 403)
        self.end_headers()
        self.wfile.write(f"<Response>{content if is_allowed else error}</Response>".encode())

    def log_message(self, *_: object) -> None:
        pass


@contextmanager
def route53() -> Iterator[Route53]:
    with Route53(("127.0.0.1", 0), _Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
