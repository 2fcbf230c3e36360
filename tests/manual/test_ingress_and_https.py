import base64
import json

import pytest
from ruamel.yaml import YAML

from tests.integration.ingress.dns_provider_support import KEY, SERVER, knot
from tests.manual.pages import Page, shows
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import (
    admin_tools,
    certificate,
    one_service,
    service,
    with_image,
)
from tests.support.images.applications import nginx_image
from tests.support.images.archives import entry, layer
from tests.support.servers.pebble import pebble_server

PAGE = Page("guides/ingress-and-https.md")
LETS_ENCRYPT = "Get certificates from Let's Encrypt"
pytestmark = pytest.mark.needs("haproxy")

OWN_TRUST_STORE = 'mount --bind ~/roots /usr/local/share/ca-certificates && mount --bind ~/certs /etc/ssl/certs && exec "$@"'
APPLICATION_AND_SIGN_ON = b"""
server { listen 8000; listen 8001; return 200 "$server_port $uri $http_x_real_ip $http_x_auth_request_email"; }
server {
  listen 9091; listen 4180;
  if ($uri !~ "^/(api/authz/forward-auth|oauth2/auth)$") { return 404; }
  if ($cookie_session = "") { return 401; }
  add_header X-Auth-Request-Email $cookie_session;
  return 200;
}
"""


def deploy_route(user, route):
    user.write("shop.yaml", one_service("app:1", **{"x-stackd": {"route": route}}))
    user.type("stackd apply -f shop.yaml")


@pytest.fixture
def user(tmp_path):
    with reader_of(tmp_path, environment={}) as reader:
        reader.image("app:1", serving("hello"))
        reader.follow(PAGE["Set up an entry node"], 1)
        yield reader


@PAGE.followed("Set up an entry node", "Routes", "Trust local host names", "Use your own certificate", "Watching requests")
@pytest.mark.needs("certutil")
def test_a_route_is_served_with_a_local_and_an_own_certificate(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        admin_tools(user)
        user.type("mkdir roots certs")
        user.with_own_names += ("sh", "-c", OWN_TRUST_STORE, "sh")
        user.image("web:1", serving("welcome"))
        user.follow(PAGE["Set up an entry node"])
        user.write("shop.yaml", with_image("web:1", PAGE["Routes"].yaml), {".example.org": ".localhost"})
        user.type("stackd apply -f shop.yaml")
        user.type(PAGE.quoted("sudo stackd trust"))
        for name in ("shop", "store"):
            assert user.get(f"https://{name}.localhost") == "welcome"
        user.type("mkdir -p .pki/nssdb; certutil -d sql:.pki/nssdb -N --empty-password")  # as Chromium's first start does
        user.follow(PAGE["Trust local host names"])
        assert "is valid" in user.type("certutil -d sql:.pki/nssdb -V -u L -n stackd")

        certificate(user, "shop.example.org")
        user.follow(PAGE["Use your own certificate"])
        user.follow(PAGE["Watching requests"])
        user.image("app:1", serving("hello"))
        deploy_route(user, PAGE["Use your own certificate", 1].yaml["x-stackd"]["route"])
        user.until(lambda: user.get("-L --cacert chain.pem shop.example.org/?token=1") == "hello", "the route answers")
        log = user.manager.data / "access.log"
        user.until(lambda: "shop.example.org" in log.read_text(), "the request is logged")
        assert "token" not in str([json.loads(line) for line in log.read_text().splitlines()])


def await_certificate(user, ca, host):
    """Add a route, and wait until it answers with a certificate of the CA."""
    deploy_route(user, f"{host}:8000")
    user.resolve(name := host.replace("*", "any"))
    user.get(f"--cacert {ca.roots} https://{ca.address}:15000/roots/0 -o root.pem")
    user.until(lambda: [one.https for one in user.manager.status().names] == [True], f"{host} has a certificate")
    user.until(lambda: user.get(f"--cacert root.pem https://{name}") == "hello", f"{name} answers")


@PAGE.followed("Use another ACME CA", "Use a DNS hook for wildcard names")
@pytest.mark.needs("pebble")
def test_a_ca_with_account_binding_issues_certificates_over_http_and_through_a_hook(user):
    host = user.manager.host_of
    user.write("hmac_key", key := base64.urlsafe_b64encode(b"k" * 33).decode())
    user.write(".resolv.conf", f"nameserver {host.address}\n")
    with pebble_server(user.home, host.address, host.address, host.enter, {"ID": key}) as ca:
        user.words |= {"https://ca.example.org/acme": f"{ca.directory} --acme-roots {ca.roots}", "/usr/local": user.home}
        user.follow(PAGE["Use another ACME CA"])
        await_certificate(user, ca, "shop.example.org")

        user.program("dns-hook", f'echo "$0 $*" >> {user.home}/calls; echo "$2 $3" >> {ca.zone}')
        user.follow(PAGE["Use a DNS hook for wildcard names"])
        await_certificate(user, ca, "*.example.org")
        assert PAGE["Use a DNS hook for wildcard names", 1].shown_in(user.type("cat calls"), "/usr/local", "TEXT")


@PAGE.followed(LETS_ENCRYPT, "Get wildcard certificates")
@pytest.mark.needs("pebble", "knot")
def test_a_dns_provider_obtains_a_wildcard_certificate(user):
    """Use Pebble for Let's Encrypt, and the page's variant with a name server of one's own for Cloudflare."""
    host = user.manager.host_of
    user.write(".resolv.conf", f"nameserver {SERVER}\n")
    with knot(host, user.home), pebble_server(user.home, host.address, host.address, host.enter, resolver=SERVER) as ca:
        user.type(f"{PAGE[LETS_ENCRYPT].command()} --acme-directory {ca.directory} --acme-roots {ca.roots}")
        lines = f"'{PAGE.quoted('ddns_server=')}\n{PAGE.quoted('auth_token=')}'"
        lines = user.reworded(lines, {"ADDRESS": SERVER, "KEY_NAME": "acme", "KEY": KEY})
        user.follow(PAGE["Get wildcard certificates"], words={"auth_token=TOKEN": lines, "cloudflare": "ddns"})
        await_certificate(user, ca, "*.example.com")  # the name server's zone


@PAGE.followed("Rules", "Require a password", "Use single sign-on", "Behind a CDN or load balancer")
@pytest.mark.needs("applications", "htpasswd")
def test_rules_redirect_restrict_and_ask_a_sign_on_service(user):
    """Use names that the cluster signs itself. nginx answers in place of Authelia and oauth2-proxy."""

    def expect(request, sample):
        user.until(lambda: shows(sample, user.get(f"-i --cacert root.pem {request}")), f"{request} gets {sample}")

    user.words |= {".example.org": ".test", "192.0.2.0/24": "10.0.0.0/8"}
    user.resolve("shop.test", "www.shop.test", "wiki.test")
    image = "registry.test/shop:1.4"
    user.manager.load_image(nginx_image(image, layer(entry("etc/nginx/conf.d/default.conf", APPLICATION_AND_SIGN_ON))))
    user.type(f"printf 'example\\nexample\\n' | {PAGE['Require a password'].command()}")
    stack = PAGE["Rules"].yaml
    api_route = YAML(typ="safe").load(PAGE.quoted("{host: shop.example.org, path: /api"))
    stack["services"]["api"] = {"x-stackd": {"route": api_route}}
    user.write("shop.yaml", with_image(image, stack))
    user.type("stackd apply -f shop.yaml; stackd trust --print > root.pem; ip address add 198.51.100.7 dev lo")
    for header in ("strict-transport-security", "x-frame-options: SAMEORIGIN", "content-encoding: gzip"):
        expect("--compressed https://shop.test", header)
    expect("https://www.shop.test/a?b", "HTTP/2 308 ... location: https://shop.test/a?b")
    expect("https://shop.test/api/x", "8001 /x")
    expect("https://shop.test/admin", "HTTP/2 401")
    expect("-u ann:example https://shop.test/admin", "8000 /admin")
    forwarded = "--interface 198.51.100.7 -H 'X-Forwarded-For: 10.1.2.3' -u ann:example https://shop.test/admin"
    expect(forwarded, "HTTP/2 403")
    user.follow(PAGE["Behind a CDN or load balancer"])
    expect(forwarded, "8000 /admin 10.1.2.3")

    user.words["shop.example.org"] = "wiki.test"
    for number, refusal in enumerate(("HTTP/2 401", "HTTP/2 302 ... /oauth2/start?rd=")):
        web = service(image, **PAGE["Use single sign-on", number].yaml)
        user.write("wiki.yaml", {"services": {"web": web, "authelia": service(image), "oauth2-proxy": service(image)}})
        user.type("stackd apply -f wiki.yaml")
        expect("https://wiki.test", refusal)
        expect("-b session=ann https://wiki.test", f"8000 / {user.manager.host_of.address} ann")
