"""HAProxy passes exactly the URL of a webhook to the daemon, which checks it as at `--hooks-addr`."""

import asyncio
import hmac
import json
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.api.control.sources import PushResult
from stackd.daemon.roles.proxy_sockets import create_sockets
from stackd.daemon.roles.webhook_handler import MAX_PAYLOAD_BYTES
from stackd.ingress.desired_state import NodeIngress, ServedWebhook
from stackd.spec.routing.rules import rules_of
from stackd.spec.stack import Route
from tests.support.servers.ingress_proxy import a_route, certificate_for, ingress_proxy

pytestmark = pytest.mark.needs("root", "net", "haproxy")

SECRET = "a-secret-of-the-forge"
PATH = "/.stackd/hooks/main"
URL = f"closed.test{PATH}"
CLOSED = rules_of(Route(host="closed.test", port=1, allow=("192.0.2.0/24",)))


def visit(proxy):
    sites = (a_route("closed.test", CLOSED), a_route("open.test"))
    before = NodeIngress(ports=(80, 443), sites=sites, chains=tuple(certificate_for(site.host) for site in sites))

    def serve(*webhooks):
        proxy.reconciler.submit(replace(before, webhooks=webhooks))
        proxy.reconciler.barrier().result(60)
        assert not proxy.reconciler.warning

    def post(url, body=b"{}", secret=SECRET, protocol="--http1.1"):
        """Send a signed request. With HTTP/2, HAProxy 2.6 may lose a refusal that precedes the end of the body."""
        (proxy.folder / "body").write_bytes(body)
        signature = hmac.new(secret.encode(), body, "sha256").hexdigest()
        return proxy.get(url, protocol, "--data-binary", f"@{proxy.folder}/body", X_Hub_Signature_256=f"sha256={signature}")

    serve()
    denied = post(URL)
    assert denied.status == 403
    serve(ServedWebhook(source="main", host="closed.test", secret=SECRET))
    assert post(URL, secret="wrong").body == "unknown webhook or invalid signature\n"
    assert post(URL, bytes(MAX_PAYLOAD_BYTES + 1)).status == 413
    assert proxy.get(URL).status == 405
    assert post(f"http://{URL}").status == 308
    assert {post(URL + rest).body for rest in ("2", "/", "/../../../admin")} == {denied.body}
    assert post(f"open.test{PATH}").seen["path"] == PATH
    assert post(URL, protocol="--http2").status == 202
    assert json.loads(post(f"{URL}?wait", bytes(MAX_PAYLOAD_BYTES)).body) == {"commit": "b", "revision": "a", "state": "ok"}
    serve()
    assert post(URL).body == denied.body


def test_only_signed_requests_for_the_webhook_pass_the_rules_of_its_host(tmp_path):
    polls = []

    async def call(_method, request):
        polls.append(request.source)
        return PushResult(commit="b", revision="a", state="ok")

    async def main():
        with ingress_proxy(tmp_path) as proxy:
            proxy.host.serve_sockets = create_sockets(tmp_path, SimpleNamespace(call=call), lambda _source: SECRET).follow
            await asyncio.to_thread(visit, proxy)

    asyncio.run(main())
    assert polls == ["main", "main"]
