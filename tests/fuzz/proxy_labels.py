"""Fuzz targets for the labels, rules and files of Traefik and Caddy."""

from stackd.base.errors import StackdError
from stackd.spec.routing.default_rule import check_default_rule, with_default_rule
from stackd.spec.routing.labels import routing_in
from stackd.spec.routing.logins import parse_logins
from stackd.spec.routing.traefik_middlewares import labels_of_configuration, middlewares_in
from stackd.spec.routing.traefik_rule import parse_rule
from tests.fuzz.runner import refusing
from tests.fuzz.values import odd_json, odd_syntax

_LOGIN = "ann:$2y$05$" + "a" * 53
_RULES = (
    "Host(`a1.test`) && (PathPrefix(`/v1`) || Path(`/b`, `/c`)) && !PathPrefix(`/v1/x`)",
    r'HostRegexp(`^.+\.a1\.test$`) && ClientIP("10.0.0.0/8")',
    "HostRegexp(`{name:[a-z]+}.a1.test`) && Method(`GET`) && PathRegexp(`^/a{1,2}`)",
)
DEFAULT_RULE = 'Host(`{{index .Labels "a1" | default .Name | normalize | lower | replace "a" "b" | trimPrefix "c"}}.test`)'
_MIDDLEWARES = {
    "allow": {"ipAllowList": {"sourceRange": ["10.0.0.0/8"], "ipStrategy": {"depth": 1}}},
    "login": {"basicAuth": {"users": [_LOGIN], "headerField": "X-User"}},
    "auth": {"forwardAuth": {"address": "http://web:80/check", "authResponseHeadersRegex": "^X-"}},
    "page": {"errors": {"status": "401", "query": "/in?to=1"}},
    "head": {"headers": {"stsSeconds": 9, "allowedHosts": ["a1.test:80"], "customResponseHeaders": {"X-A": "1"}}},
    "cors": {"headers": {"accessControlAllowOriginList": ["https://a1.test"], "accessControlMaxAge": 9}},
    "rate": {"rateLimit": {"average": 5, "burst": 9, "period": "1m"}},
    "move": {"redirectRegex": {"regex": r"^https?://a1\.test/(.*)", "replacement": "https://b.test/${1}"}},
    "path": {"replacePathRegex": {"regex": "^/v1/(.*)", "replacement": "/v2/$1"}},
    "cut": {"stripPrefix": {"prefixes": ["/v1"]}},
    "both": {"chain": {"middlewares": ["one", "two@file"]}},
}
_OTHER_PROXIES = (
    {"traefik.frontend.rule": "Host:a1.test;PathPrefixStrip:/v1", "traefik.port": "80", "traefik.frontend.priority": "1"},
    {
        "caddy_1": "a1.test, http://b.test:80",
        "caddy_1.handle_path": "/v1/*",
        "caddy_1.handle_path.0_reverse_proxy": "{{upstreams http 80}}",
        "caddy_1.header": 'X-A "1"',
        "caddy_1.redir": "/a https://b.test{uri} 301",
    },
)


def odd_labels(random):
    """Return the labels of a service behind a proxy, with one damaged name or value."""
    middlewares = dict(zip(("one", "two"), random.sample(list(_MIDDLEWARES.values()), 2), strict=True))
    traefik = labels_of_configuration({"http": {"middlewares": middlewares}}) | {
        "traefik.http.routers.r.rule": random.choice(_RULES),
        "traefik.http.routers.r.priority": "5",
        "traefik.http.routers.r.middlewares": "one,two@swarm",
        "traefik.http.routers.r.tls.domains[0].main": "*.a1.test",
        "traefik.http.services.r.loadbalancer.server.port": "80",
    }
    labels = dict(random.choice((traefik, traefik, traefik, *_OTHER_PROXIES)))
    value = labels.pop(name := random.choice(list(labels)))
    return labels | ({odd_syntax(random, name): value} if random.random() < 0.2 else {name: odd_syntax(random, value)})


@refusing()
def proxy_labels(random):
    routing_in(with_default_rule(odd_labels(random), DEFAULT_RULE, "shop", "shop_web"))


@refusing(StackdError)
def router_rule(random):
    parse_rule(odd_syntax(random, random.choice(_RULES)))


@refusing(StackdError)
def default_rule(random):
    check_default_rule(odd_syntax(random, DEFAULT_RULE))


@refusing()
def middleware_file(random):
    middlewares_in(labels_of_configuration(odd_json(random, {"http": {"middlewares": _MIDDLEWARES}})))


@refusing(StackdError)
def logins(random):
    parse_logins(odd_syntax(random, f"{_LOGIN}\nbob:plain1\n"))


TARGETS = (proxy_labels, router_rule, default_rule, middleware_file, logins)
