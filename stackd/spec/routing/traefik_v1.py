"""Translation of Traefik 1's labels (`traefik.frontend.rule=Host:a.example`) into the options of later versions."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from stackd.spec.routing.traefik_middlewares import PREFIX

_LABEL = re.compile(r"traefik\.(?:(?!frontend\.|backend\.)([^.]+)\.)?(port|protocol|frontend\..+)", re.IGNORECASE)
_AUTOMATIC = re.compile(
    r"traefik\.(([^.]+\.)?(backend|domain|weight)|backend\.(healthcheck\..*|loadbalancer\.(method|swarm)))", re.IGNORECASE
)
_AUTOMATIC_OPTIONS = ("passhostheader", "whitelist.usexforwardedfor")
_CUSTOM_HEADERS = ("headers.customrequestheaders", "headers.customresponseheaders")

_MIDDLEWARE_OPTIONS = (
    (r"auth\.basic", "basicauth.users"),
    (r"auth\.(basic|digest|forward)\.(.+)", r"\1auth.\2"),
    (r"auth\.headerfield", "basicauth.headerfield"),
    (r"whitelist\.?sourcerange", "ipwhitelist.sourcerange"),
    (r"redirect\.(regex|replacement|permanent)", r"redirectregex.\1"),
    (r"ratelimit\.rateset\.[^.]+\.(.+)", r"ratelimit.\1"),
    (r"(headers|errors|ratelimit)\..+", r"\g<0>"),
)
"""The patterns of a frontend's options, each with the middleware type and option that replaces it."""


class Frontend(NamedTuple):
    """A Traefik 1 frontend, translated to the options of a Traefik 2 `router` and `service` and the labels of its
    `middlewares`. `label` is the prefix of its original labels.
    """

    label: str
    router: dict[str, str]
    service: dict[str, str]
    middlewares: dict[str, str]


def is_v1_label(label: str) -> bool:
    """Return True if this is a supported Traefik 1 label: one that is translated to a route, or that sets something that stackd
    does automatically.
    """
    return bool(_LABEL.fullmatch(label) or _AUTOMATIC.fullmatch(label))


def frontends_in(labels: Mapping[str, str]) -> Iterator[Frontend]:
    """Yield the frontends that a service's labels define.

    Segments (`traefik.NAME.frontend.rule`) inherit the labels without a name, which then define no frontend of their own.
    """
    segments: dict[str, dict[str, str]] = {}
    for label, value in labels.items():
        if match := _LABEL.fullmatch(label.lower()):
            segments.setdefault(match[1] or "", {})[match[2]] = value.strip()
    shared = segments.pop("", {})
    for name, own in (segments or {"": {}}).items():
        if any(key.startswith("frontend.") for key in shared | own):
            yield _frontend(name, shared | own)


def _frontend(segment: str, written: Mapping[str, str]) -> Frontend:
    """Translate one Traefik 1 frontend to a router.

    An unknown option is kept on the router, so that the route is not served.
    """
    options = {key.removeprefix("frontend."): value for key, value in written.items() if key.startswith("frontend.")}
    rule, middlewares = _rule(options.pop("rule", ""))
    router = {"rule": rule, "entrypoints": "http,https"}
    if options.get("ratelimit.extractorfunc") == "client.ip":
        del options["ratelimit.extractorfunc"]
    if "redirect.regex" not in options:
        options.pop("redirect.permanent", None)
    for key, value in options.items():
        if key == "redirect.entrypoint":
            middlewares["redirectscheme.scheme"] = "https"
        elif key in _CUSTOM_HEADERS:
            headers = (header.partition(":") for header in value.split("||"))
            middlewares |= {f"{key}.{name.strip()}": text for name, _, text in headers}
        elif option := _middleware_option(key):
            middlewares[key if option in middlewares and option.startswith("ratelimit.") else option] = value
        elif key not in _AUTOMATIC_OPTIONS:
            router[key] = value
    names = {option: f"{segment or 'frontend'}/{option.partition('.')[0]}" for option in middlewares}
    router["middlewares"] = ",".join(dict.fromkeys(names.values()))
    return Frontend(
        f"traefik.{segment}.frontend" if segment else "traefik.frontend",
        router,
        {new: written[old] for old, new in (("port", "server.port"), ("protocol", "server.scheme")) if old in written},
        {f"{PREFIX}{names[option]}.{option}": value for option, value in middlewares.items()},
    )


def _middleware_option(key: str) -> str:
    """Return the middleware type and option that replaces an option of a frontend, or ""."""
    return next((match.expand(new) for old, new in _MIDDLEWARE_OPTIONS if (match := re.fullmatch(old, key))), "")


def _rule(text: str) -> tuple[str, dict[str, str]]:
    """Translate a Traefik 1 rule such as `Host:a,b;PathPrefixStrip:/c` to Traefik 2 syntax.

    Also return the middleware options that replace its modifiers, such as stripping a prefix.
    """
    matchers, middlewares = [], {}
    for part in filter(None, map(str.strip, text.split(";"))):
        name, _, arguments = map(str.strip, part.partition(":"))
        if name in ("PathStrip", "PathPrefixStrip"):
            name, middlewares["stripprefix.prefixes"] = name.removesuffix("Strip"), arguments
        if name == "AddPrefix":
            middlewares["addprefix.prefix"] = arguments
        else:
            matchers.append(f"{name}({', '.join(f'`{one.strip()}`' for one in arguments.split(',') if one.strip())})")
    return " && ".join(matchers), middlewares
