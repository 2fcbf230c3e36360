"""Random label sets from Traefik's rule grammar and middlewares, and the requests that tell their routers apart."""

from __future__ import annotations

import base64
import hashlib
import random
from itertools import product
from typing import NamedTuple

from tests.support.servers.ingress_proxy import TASK_PORT

OFFICE, STRANGER = "127.0.5.70", "127.0.6.1"
PORTS = (TASK_PORT, TASK_PORT + 2)
PATHS = ["/", "/a", "/a/", "/ax", "/a/b", "/a/b/", "/a/b/c", "/pub", "/pub/x"]
ODD_PATHS = ["/%61", "/A", "/pub/../a/b", "/a/..", "//a", "/a;x", "/a%2fb", "/a/./b"]
"""Paths that servers read differently. stackd applies the access rules of every reading, so it may refuse more of them."""

_HASH = "{SHA}" + base64.b64encode(hashlib.sha1(b"secret").digest()).decode()
_USUAL = {
    "ann": {"basicauth.users": f"ann:{_HASH}"},
    "bob": {"basicauth.users": f"bob:{_HASH}"},
    "office": {"ipallowlist.sourcerange": "127.0.5.0/24"},
    "strip": {"stripprefix.prefixes": "/a"},
    "add": {"addprefix.prefix": "/v1"},
    "header": {"headers.customrequestheaders.X-Test": "1"},
    "gzip": {"compress": "true"},
    "chain": {"chain.middlewares": "HOST-office,HOST-ann"},
}
_RARE = {
    "proxied": {"ipallowlist.sourcerange": "127.0.0.0/8", "ipallowlist.ipstrategy.depth": "1"},
    "hosts": {"headers.allowedhosts": "other.test"},
    "digest": {"digestauth.users": "ann:traefik:0"},
    "sso": {"forwardauth.address": "http://127.0.1.1:9001/oauth2/auth"},
    "replace": {"replacepathregex.regex": "^/a/(.*)", "replacepathregex.replacement": "/$1"},
    "moved": {"redirectregex.regex": "^https?://[^/]+/(.*)", "redirectregex.replacement": "https://other.test/$1"},
    "retry": {"retry.attempts": "2"},
    "undefined": {},
}
_RARE_LABELS = [
    ("http.services.NAME.loadbalancer.passhostheader", "false"),
    ("http.services.NAME.loadbalancer.sticky.cookie", "true"),
    ("http.services.NAME.middleware", "HOST-ann"),
    ("http.router.NAME.middlewares", "HOST-ann"),
    ("http.routers.NAME-0.service", "noop@internal"),
    ("enable", "0"),
]


class Request(NamedTuple):
    path: str
    client: str
    user: str


REQUESTS = [Request(*one) for one in product(PATHS + ODD_PATHS, (OFFICE, STRANGER), ("", "ann"))]


def label_set(seed: int) -> dict[str, dict[str, str]]:
    """Return the labels of one or two services that share the host name `hSEED.test`."""
    rng, host = random.Random(seed), f"h{seed}"
    ranks: set[int] = set()
    services = {}
    for number, port in enumerate(PORTS[: rng.choice([1, 1, 2])]):
        labels = {"enable": "true", "http.services.NAME.loadbalancer.server.port": str(port)}
        for index in range(rng.choice([1, 2, 2, 3])):
            rule, priority = _rule(rng, f"{host}.test"), rng.choice([0, 0, rng.randrange(1, 120)])
            while (priority or len(rule)) in ranks:  # Traefik's order is not defined for equal priorities
                priority = rng.randrange(1, 120)
            ranks.add(priority or len(rule))
            options = {"rule": rule, "priority": str(priority or ""), "middlewares": _middlewares(rng)}
            labels |= {f"http.routers.NAME-{index}.{key}": value for key, value in options.items() if value}
        if rng.random() < 0.2 and (names := _middlewares(rng)):
            labels["http.services.NAME.middlewares"] = names
        if rng.random() < 0.15:
            labels.update([rng.choice(_RARE_LABELS)])
        used = " ".join(labels.values()).replace("HOST-chain", "HOST-chain HOST-office HOST-ann")
        for name, options in (_USUAL | _RARE).items():
            labels |= {f"http.middlewares.HOST-{name}.{key}": value for key, value in options.items() if f"HOST-{name}" in used}
        name = f"{host}s{number}"
        services[name] = {
            f"traefik.{key}".replace("NAME", name).replace("HOST", host): value.replace("HOST", host)
            for key, value in labels.items()
        }
    return services


def _middlewares(rng: random.Random) -> str:
    names = (rng.choice(list(_RARE if rng.random() < 0.15 else _USUAL)) for _ in range(rng.choice([0, 0, 1, 1, 2])))
    return ",".join(f"HOST-{name}" for name in dict.fromkeys(names))


def _rule(rng: random.Random, host: str) -> str:
    hosts = rng.choice([f"Host(`{host}`)"] * 4 + [f"(Host(`{host}`) || Host(`www.{host}`))"])
    return hosts if rng.random() < 0.25 else f"{hosts} && {_expression(rng, 2)}"


def _expression(rng: random.Random, depth: int) -> str:
    if depth and rng.random() < 0.3:
        operator, sign = rng.choice(["&&", "||", "||"]), "!" * (rng.random() < 0.15)
        return f"{sign}({_expression(rng, depth - 1)} {operator} {_expression(rng, depth - 1)})"
    path = rng.choice(["/a", "/a", "/a/", "/a/b", "/pub", "/"])
    usual = (
        [f"PathPrefix(`{path}`)"] * 4 + [f"Path(`{path}`)", "ClientIP(`127.0.5.0/24`)"] * 2 + ["PathRegexp(`^/(a|pub)(/|$)`)"]
    )
    rare = ["Method(`GET`)", "Query(`a`, `b`)", "HeaderRegexp(`Authorization`, `.+`)", "PathRegexp(`b$`)"]
    return "!" * (rng.random() < 0.2) + rng.choice(rare if rng.random() < 0.08 else usual)
