"""Services with the labels of Traefik and Caddy, behind the cluster's own proxy."""

import pytest

from tests.manual.machines import operator_of, type_until, web_stack
from tests.manual.pages import Page
from tests.manual.reader import serving

PAGE = Page("reference/proxy-labels.md")
DYNAMIC = {"http": {"middlewares": {"secure-headers": {"headers": {"frameDeny": True}}}}}
OUTSIDER = "--connect-to ::127.0.0.1:"


@pytest.mark.needs("haproxy")
@PAGE.followed()
def test_each_set_of_labels_routes_and_protects_the_service(tmp_path):
    def label(labels):
        user.type(f"stackd apply -f {user.write('shop.yaml', web_stack(deploy={'labels': labels}))}")

    def expect(request, text):
        type_until(user, f"curl -si --compressed {request} | tr A-Z a-z | cut -c-80", text)

    with operator_of(tmp_path) as user:
        user.words.clear()
        user.resolve("shop.example.org", "shop.test", "shop-web.example.org")
        user.image("web:1", f"mkdir -p /tmp/www/api; echo the api >/tmp/www/api/index.html; {serving('the root' * 500)}")
        user.type("stackd node update --entry on self")

        label(PAGE["Traefik routers"].yaml)
        expect("shop.example.org/api/", "http/1.1 503")
        user.write("dynamic.yml", DYNAMIC)
        user.follow(PAGE["Middlewares"])
        expect("shop.example.org/api/", "the api")
        expect("shop.example.org/api/", "x-frame-options: deny")
        expect(f"{OUTSIDER} shop.example.org/api/", "http/1.1 403")
        expect("shop.example.org/", "http/1.1 404")

        label(PAGE["Traefik 1"].yaml)
        expect("shop.example.org/api/", "the root")
        expect(f"{OUTSIDER} shop.example.org/api/", "http/1.1 403")

        label(PAGE["caddy-docker-proxy"].yaml | {"caddy": "shop.test"})  # a name that the cluster can certify itself
        expect(f"{OUTSIDER} -k https://shop.test/", "the root")
        expect("-k https://shop.test/", "content-encoding: gzip")

        user.follow(PAGE["A default rule"])
        label({"traefik.http.services.web.loadbalancer.server.port": "8000"})
        expect("shop-web.example.org/", "the root")
