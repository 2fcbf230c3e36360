"""A wildcard certificate from Pebble, through signed dynamic updates (RFC 2136) of a real name server."""

from __future__ import annotations

import json

import pytest

from stackd.ingress.dns_check import has_txt_record
from tests.integration.ingress.dns_provider_support import KEY, SERVER, WRONG_KEY, knot
from tests.support.hosts.cluster import cluster_of
from tests.support.servers.pebble import pebble_server

pytestmark = pytest.mark.needs("root", "net", "haproxy", "pebble", "knot")


def test_wildcard_certificate_is_issued_once_the_credentials_are_right(tmp_path) -> None:
    with cluster_of(1) as cluster:
        cluster.form(1)
        node, host = cluster[0], cluster[0].host_of

        def run(*command):
            done = node.cli(*command)
            assert done.code == 0, done.err
            return done.out

        def store(verb, key):
            (tmp_path / "options").write_text(f"ddns_server={SERVER}\nauth_token=hmac-sha256:acme:{key}\n")
            run("secret", verb, "acme-dns", str(tmp_path / "options"))

        def route():
            return json.loads(node.cli("status", "-o", "json").out)["names"][0]

        def has_no_record():
            return host.call(lambda: has_txt_record("_acme-challenge.apps.example.com", "")) is False

        redirect = "{route: [{host: '*.apps.example.com', redirect: 'https://example.com'}]}"
        (tmp_path / "shop.yaml").write_text(f"services: {{web: {{image: app, deploy: {{replicas: 0}}, x-stackd: {redirect}}}}}")
        run("node", "update", "--entry", "on", "node1")
        run("apply", "-f", str(tmp_path / "shop.yaml"), "--detach")
        with knot(host, tmp_path), pebble_server(tmp_path, host.address, host.address, host.enter, resolver=SERVER) as ca:
            cluster.eventually(has_no_record, "the zone is served")
            enable = ("cluster", "update", "--acme-email", "ops@example.com", "--acme-dns", "ddns")
            enable += ("--acme-directory", ca.directory, "--acme-roots", str(ca.roots))
            assert "stackd secret create acme-dns FILE" in node.cli(*enable).err
            store("create", WRONG_KEY)
            assert "ddns" in run(*enable)
            cluster.eventually(
                lambda: "DNS provider ddns failed: PeerBadSignature" in route()["message"], "status has the provider's error"
            )
            store("update", KEY)
            run(*enable)
            cluster.eventually(lambda: route()["https"], "there is a certificate")
            assert (ca.orders, has_no_record()) == (1, True)
