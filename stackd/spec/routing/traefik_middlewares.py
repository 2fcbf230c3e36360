"""Reads the definitions of Traefik middlewares (`traefik.http.middlewares.NAME.TYPE.OPTION`) into rules."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator, Mapping
from typing import Any

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.base.records import Pairs
from stackd.base.time import SECOND
from stackd.spec.routing import values
from stackd.spec.routing.logins import HASH_HINT, is_password_hash
from stackd.spec.routing.router import Middleware, RegexRedirect, Unsupported
from stackd.spec.routing.rules import HSTS, BasicAuth, Cors, RateLimit, Rules
from stackd.spec.stack import ForwardAuth
from stackd.spec.syntax import shorthand

PREFIX = "traefik.http.middlewares."

_SECRETS_FOLDER = "/run/secrets/"
_MAX_NUMBER = 2**31 - 1
_INDEX = re.compile(r"\[\d+\]$")
_OLD_PREFIX = re.compile(r"\^((?:/[\w-]+)*)(/?)\(\.\*\)\$?")
_NEW_PREFIX = re.compile(r"((?:/[\w.:+~-]+)*)(/?)\$(?:1|\{1\})")

_HEADER_PREFIXES = re.compile(r"\^?(?:([\w-]+)|\((?:\?:)?([\w|-]+)\))(?:\.[*+]\$?|\(\.[*+]\)\$?)?")

_FIXED_HEADERS = {
    "framedeny": ("X-Frame-Options", "DENY"),
    "contenttypenosniff": ("X-Content-Type-Options", "nosniff"),
    "browserxssfilter": ("X-XSS-Protection", "1; mode=block"),
}
_VALUE_HEADERS = {
    "customframeoptionsvalue": "X-Frame-Options",
    "custombrowserxssvalue": "X-XSS-Protection",
    "contentsecuritypolicy": "Content-Security-Policy",
    "contentsecuritypolicyreportonly": "Content-Security-Policy-Report-Only",
    "referrerpolicy": "Referrer-Policy",
    "permissionspolicy": "Permissions-Policy",
    "featurepolicy": "Feature-Policy",
}
_PREFLIGHT_HEADERS = {
    "accesscontrolallowmethods": "Access-Control-Allow-Methods",
    "accesscontrolallowheaders": "Access-Control-Allow-Headers",
    "accesscontrolmaxage": "Access-Control-Max-Age",
}
_AUTOMATIC_HEADER_OPTIONS = ("ssl", "forcestsheader", "hostsproxyheaders", "addvaryheader", "isdevelopment")

_OPTIONAL_TYPES = {
    "buffering": "limit the size of requests in the service",
    "circuitbreaker": "give the service a healthcheck",
    "contenttype": "set Content-Type in the service",
    "errors": "serve error pages from the service",
    "inflightreq": "use a ratelimit middleware",
    "retry": "remove the retry middleware: failed connections are always retried",
}
"""Unsupported Traefik middleware types that are skipped without blocking the route, each with a hint on what to do instead."""

_INSTEAD = {
    "accesscontrolalloworigin": "list the origins in accesscontrolalloworiginlist",
    "accesscontrolalloworiginlistregex": "list the origins in accesscontrolalloworiginlist",
    "digestauth": "use a basicauth middleware, or x-stackd.route with `users: SECRET`",
    "replacepath": "use a stripprefix or addprefix middleware",
    "stripprefixregex": "use a stripprefix middleware, or x-stackd.route with `strip_path: true`",
}
"""The hints for unsupported types and options."""

_HARMLESS_OPTIONS = ("accesscontrolalloworigin", "publickey", "sourcecriterion.", "redis.", "extractorfunc", "rateset.")
"""Options that Traefik knows and stackd ignores. Traefik serves nothing of a service that has an unknown one."""

_OTHERWISE = "remove the middleware from the router, or replace it with a forwardauth middleware"


class _Options:
    """The options of one middleware, with case-insensitive names. It remembers which of them were read."""

    def __init__(self, written: Mapping[str, str]) -> None:
        self._written = written
        self._values: dict[str, str] = {}
        for name, value in written.items():
            key = _INDEX.sub("", name.lower())
            self._values[key] = f"{self._values[key]},{value}" if key in self._values else value.strip()
        self.unread = set(self._values) - {""}

    def text(self, name: str) -> str:
        self.unread.discard(name)
        return self._values.get(name, "")

    def flag(self, name: str) -> bool:
        return self.text(name).lower() in ("true", "t", "1")

    def number(self, name: str) -> int:
        number = whole_number(self.text(name) or "0", most=_MAX_NUMBER)
        if number is None:
            raise _invalid(f"{name} is not a number from 0 to {_MAX_NUMBER}", "correct the value")
        return number

    def items(self, name: str) -> list[str]:
        return [item.strip() for item in self.text(name).split(",") if item.strip()]

    def headers(self, name: str) -> Pairs:
        """Return the headers below the option `name`, without those that the proxy manages."""
        self.ignore(f"{name}.")
        found = ((key[len(name) + 1 :], value) for key, value in self._written.items() if key.lower().startswith(f"{name}."))
        kept = ((key, value) for key, value in found if key.lower() not in ("connection", "upgrade"))
        return tuple((values.header_name(key), values.header_value(value)) for key, value in kept)

    def skip(self, prefix: str, hint: str) -> tuple[Unsupported, ...]:
        """Ignore the options with a prefix, and return a warning if there are any."""
        self.ignore(prefix)
        is_set = any(name.startswith(prefix) for name in self._values)
        return (Unsupported(f"the middleware option {prefix} is ignored", hint),) if is_set else ()

    def ignore(self, *prefixes: str) -> None:
        self.unread = {name for name in self.unread if not name.startswith(prefixes)}


def middlewares_in(labels: Mapping[str, str]) -> dict[str, Middleware]:
    """Return the middlewares that Traefik labels define, by lower-case name."""
    written: dict[str, dict[str, dict[str, str]]] = {}
    for label, value in labels.items():
        if label.lower().startswith(PREFIX):
            name, kind, option = (*label[len(PREFIX) :].split(".", 2), "", "")[:3]
            written.setdefault(name.lower(), {}).setdefault(kind.lower(), {})[option] = value
    return {name: _middleware(name, kinds) for name, kinds in written.items()}


def labels_of_configuration(configuration: Any) -> dict[str, str]:
    """Return the middlewares in a parsed dynamic configuration file of Traefik (`http.middlewares`) in the form of labels."""
    http = configuration.get("http") if isinstance(configuration, dict) else None
    middlewares = http.get("middlewares") if isinstance(http, dict) else None
    return dict(_flatten(PREFIX[:-1], middlewares)) if isinstance(middlewares, dict) and middlewares else {}


def _flatten(label: str, value: Any) -> Iterator[tuple[str, str]]:
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from _flatten(f"{label}.{key}", inner)
    elif isinstance(value, list):
        yield label, ",".join(map(str, value))
    else:
        yield label, "" if value is None else "true" if value == {} else str(value)


def _middleware(name: str, kinds: Mapping[str, Mapping[str, str]]) -> Middleware:
    if len(kinds) > 1:
        return Middleware(
            problem=Unsupported(f"middleware {name} has more than one type", "define a separate middleware for each type")
        )
    ((kind, written),) = kinds.items()
    options = _Options(written)
    if kind == "errors" and options.text("status").startswith("401"):
        kind = "sign-in"
    if kind in _OPTIONAL_TYPES:
        return Middleware(skipped=(Unsupported(f"middleware {name} ({kind}) is ignored", _OPTIONAL_TYPES[kind]),))
    if kind not in _READERS:
        message = f"middleware {name} has the unsupported type {kind}"
        return Middleware(problem=Unsupported(message, _INSTEAD.get(kind, _OTHERWISE)))
    try:
        found = _READERS[kind](options)
    except StackdError as error:
        return Middleware(problem=Unsupported(f"middleware {name}: {error.message}", error.hint or "correct the value"))
    if not options.unread:
        return found
    message = f"middleware {name} has unsupported options: {', '.join(sorted(options.unread))}"
    hint = next((_INSTEAD[option] for option in sorted(options.unread) if option in _INSTEAD), "remove these options")
    if found.rules.restricts_access:
        return Middleware(problem=Unsupported(message, hint))
    note, is_harmless = Unsupported(message, hint), all(name.startswith(_HARMLESS_OPTIONS) for name in options.unread)
    return found._replace(skipped=(*found.skipped, note), unenforced=None if is_harmless else note)


def _invalid(message: str, hint: str) -> StackdError:
    return StackdError("spec.route.bad", message, hint=hint)


def _allow_list(options: _Options) -> Middleware:
    skipped = options.skip("ipstrategy", "remove it: the cluster's trusted proxies determine the client's address")
    skipped += options.skip("rejectstatuscode", "remove it: other clients get 403")
    is_proxied = options.text("ipstrategy.depth") not in ("", "0") or bool(options.text("ipstrategy.excludedips"))
    networks = tuple(map(values.network, options.items("sourcerange")))
    if not networks:
        raise _invalid("sourcerange is empty", "list the allowed networks")
    return Middleware(Rules(allow=(networks,)), skipped=skipped, reads_forwarded_for=is_proxied)


def _basic_auth(options: _Options) -> Middleware:
    options.ignore("realm")
    logins = tuple((name, hashed) for name, _, hashed in (item.partition(":") for item in options.items("users")))
    if not all(is_password_hash(hashed) for _, hashed in logins):
        raise _invalid("a user has no supported password hash", HASH_HINT)
    file, header = options.text("usersfile"), options.text("headerfield")
    if not (file.startswith(_SECRETS_FOLDER) if file else logins):
        hint = f"store the users with `stackd secret create NAME FILE`, and set usersfile to {_SECRETS_FOLDER}NAME"
        raise _invalid("basicauth needs a list of users, or a usersfile that is a secret", hint)
    auth = BasicAuth(
        secret=values.reference(file.removeprefix(_SECRETS_FOLDER)) if file else "",
        logins=logins,
        user_header=values.header_name(header) if header else "",
        keeps_authorization=not options.flag("removeheader"),
    )
    return Middleware(Rules(basic_auth=auth))


def _forward_auth(options: _Options) -> Middleware:
    options.ignore("trustforwardheader", "addauthcookies", "tls.insecure", "maxresponse", "preserveloc")
    address, sign_in = options.text("address"), options.text("authsigninurl")
    values.url(address)
    headers = [values.header_name(name) for name in options.items("authresponseheaders")]
    if pattern := options.text("authresponseheadersregex"):
        if (prefixes := _HEADER_PREFIXES.fullmatch(pattern)) is None:
            raise _invalid(
                "authresponseheadersregex is not a prefix such as ^X-Auth-", "list the headers in authresponseheaders"
            )
        headers += (f"{values.header_name(prefix)}*" for prefix in (prefixes[1] or prefixes[2]).split("|"))
    auth = ForwardAuth(url=address, headers=tuple(headers), sign_in=values.location(sign_in) if sign_in else "")
    return Middleware(
        Rules(forward_auth=auth),
        skipped=options.skip("authrequestheaders", "remove it: the authentication service gets all headers"),
    )


def _sign_in(options: _Options) -> Middleware:
    """Read an `errors` middleware for status 401, with which oauth2-proxy's sign-in page is shown."""
    options.ignore("service", "statusrewrites")
    return Middleware(sign_in=values.location(options.text("query").partition("?")[0]))


def _headers(options: _Options) -> Middleware:
    options.ignore(*_AUTOMATIC_HEADER_OPTIONS)
    headers = dict(header for option, header in _FIXED_HEADERS.items() if options.flag(option))
    headers |= _header_values(options, _VALUE_HEADERS)
    flags = ("; includeSubDomains" * options.flag("stsincludesubdomains")) + ("; preload" * options.flag("stspreload"))
    if seconds := options.number("stsseconds"):
        headers[HSTS] = f"max-age={seconds}{flags}"
    rules = Rules(
        cors=_cors(options),
        headers=(*headers.items(), *options.headers("customresponseheaders")),
        request_headers=options.headers("customrequestheaders"),
    )
    hosts = tuple(host.lower().partition(":")[0] for host in options.items("allowedhosts"))
    return Middleware(rules, allowed_hosts=() if options.flag("isdevelopment") else hosts)


def _header_values(options: _Options, names: Mapping[str, str]) -> dict[str, str]:
    return {name: values.header_value(value) for option, name in names.items() if (value := options.text(option))}


def _cors(options: _Options) -> Cors | None:
    origins = tuple(map(values.header_value, options.items("accesscontrolalloworiginlist")))
    headers = _header_values(options, {"accesscontrolexposeheaders": "Access-Control-Expose-Headers"})
    if options.flag("accesscontrolallowcredentials"):
        headers["Access-Control-Allow-Credentials"] = "true"
    preflight = tuple(_header_values(options, _PREFLIGHT_HEADERS).items())
    return Cors(origins=origins, headers=tuple(headers.items()), preflight_headers=preflight) if origins else None


def _rate_limit(options: _Options) -> Middleware:
    options.ignore("sourcecriterion.ipstrategy")
    average, burst, period = options.number("average"), options.number("burst"), options.text("period") or "1"
    seconds = shorthand.duration(f"{period}s" if period.isdecimal() else period) / SECOND
    limit = RateLimit(per_second=average / (seconds or 1), burst=max(burst, 1))
    return Middleware(Rules(rate_limit=limit if average else None))


def _redirect_scheme(options: _Options) -> Middleware:
    options.ignore("permanent", "port")
    if options.text("scheme") != "https":
        raise _invalid("only redirects to https are supported", "use x-stackd.route with `tls: off`")
    return Middleware(redirects_to_https=True)


def _redirect_regex(options: _Options) -> Middleware:
    status = 308 if options.flag("permanent") else 307
    return Middleware(regex_redirect=RegexRedirect(options.text("regex"), options.text("replacement"), status))


def _strip_prefix(options: _Options) -> Middleware:
    options.ignore("forceslash")
    prefixes = (values.path_prefix(prefix) for prefix in options.items("prefixes"))
    return Middleware(Rules(strip_prefixes=tuple(prefix for prefix in prefixes if prefix != "/")))


def _replace_path_regex(options: _Options) -> Middleware:
    """Read a `replacepathregex` that only exchanges one path prefix for another."""
    old = _OLD_PREFIX.fullmatch(options.text("regex"))
    new = _NEW_PREFIX.fullmatch(options.text("replacement"))
    if old is None or new is None or bool(old[2]) != bool(new[2]):
        raise _invalid("only expressions such as ^/old/(.*) to /new/$1 are supported", "use stripprefix and addprefix")
    if old[1] and new[1]:
        raise _invalid(
            "replacepathregex cannot both remove and add a path prefix", "use a stripprefix and an addprefix middleware"
        )
    stripped = (values.path_prefix(old[1]),) if old[1] else ()
    note = Unsupported("replacepathregex is applied as stripprefix or addprefix, with their headers", "use that middleware")
    return Middleware(Rules(strip_prefixes=stripped, add_prefix=values.path_prefix(new[1]) if new[1] else ""), skipped=(note,))


def _compress(options: _Options) -> Middleware:
    options.ignore("")  # the proxy chooses the content types and the encoding
    return Middleware(Rules(compress=options.text("").lower() != "false"))


def _chain(options: _Options) -> Middleware:
    if not (names := options.items("middlewares")):
        raise _invalid("the middleware chain is empty", "list its middlewares")
    return Middleware(chain=tuple(names))


_READERS: Mapping[str, Callable[[_Options], Middleware]] = {
    "addprefix": lambda options: Middleware(Rules(add_prefix=values.path_prefix(options.text("prefix")).rstrip("/"))),
    "basicauth": _basic_auth,
    "chain": _chain,
    "compress": _compress,
    "forwardauth": _forward_auth,
    "headers": _headers,
    "ipallowlist": _allow_list,
    "ipwhitelist": _allow_list,
    "ratelimit": _rate_limit,
    "redirectregex": _redirect_regex,
    "redirectscheme": _redirect_scheme,
    "replacepathregex": _replace_path_regex,
    "sign-in": _sign_in,
    "stripprefix": _strip_prefix,
}
