"""Converts a service's caddy-docker-proxy labels to HTTP routers.

A Caddy snippet, `(name)`, becomes a middleware, which `import` refers to.
"""

from __future__ import annotations

import base64
import binascii
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

import msgspec

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.spec.routing import values
from stackd.spec.routing.logins import HASH_HINT, is_password_hash
from stackd.spec.routing.router import Middleware, PathMatch, Router, Routing, Unsupported
from stackd.spec.routing.rules import BasicAuth, Redirect, Rules, combine
from stackd.spec.stack import TLS_AUTO, TLS_OFF, ForwardAuth, Route
from stackd.spec.syntax.ports import LARGEST_PORT

_SITE = re.compile(r"caddy(_\d+)?")
_ORDER = re.compile(r"^\d+_|_\d+$")
_WORD = re.compile(r'\{\{[^{}]*\}\}|"([^"]*)"|`([^`]*)`|\S+')
_UPSTREAMS = re.compile(r"\{\{\s*upstreams(?:\s+(https?|h2c))?()(?:\s+(\d+))?\s*\}\}")
_NAMED_UPSTREAM = re.compile(r"(?:(https?|h2c)://)?([A-Za-z][\w.-]*)(?::(\d+))?", re.ASCII)
"""Matches a Caddy upstream given by host name.

Like the pattern for `{{upstreams}}`, it captures the scheme, the host name and the port.
"""

_ADDRESS = re.compile(r"(?:(https?)://)?([^/:]+)(?::(80|443))?/?")
_MAX_DEPTH = 8

_BLOCKS = ("handle", "handle_path", "route")
_DENIALS = ("abort", "respond", "error")
_LOG_DIRECTIVES = ("log", "log_append", "log_name", "log_skip", "skip_log")
_AUTOMATIC_PROXY_OPTIONS = ("flush_interval", "health_", "lb_", "transport", "trusted_proxies")
_PRIVATE_RANGES = ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16", "127.0.0.0/8", "fd00::/8", "::1/128")
_STATUSES = {"": 302, "temporary": 302, "permanent": 301, "301": 301, "302": 302, "303": 303, "307": 307, "308": 308}
_HINT = "remove the label, or configure the route with x-stackd.route instead"


@dataclass(slots=True)
class _Directive:
    """One directive of the Caddyfile that a service's Caddy labels describe, with its nested block."""

    name: str
    label: str
    words: list[str] = field(default_factory=list)
    block: dict[str, _Directive] = field(default_factory=dict)

    def find(self, name: str) -> Iterator[_Directive]:
        return (one for one in self.block.values() if one.name == name)

    def unsupported(self) -> StackdError:
        return StackdError("spec.route.bad", f"the label {self.label} is not supported", hint=_HINT)


class _Upstream(NamedTuple):
    """The target of a `reverse_proxy`. `host` is "" for `{{upstreams}}`."""

    scheme: str = ""
    host: str = ""
    port: int = 0


@dataclass(slots=True)
class _Scope:
    """The rules and the backend that apply at and below one path of a site. `has_handle` is set if a `handle` block for
    the path takes its requests away from the site's `handle` without a matcher.
    """

    rules: list[Rules] = field(default_factory=list)
    imports: list[str] = field(default_factory=list)
    upstream: _Upstream | None = None
    has_handle: bool = False


_Path = tuple[str, PathMatch]
_ROOT: _Path = ("/", PathMatch.SEGMENTS)


def read_caddy(labels: Mapping[str, str]) -> Routing:
    """Return the routers and snippets that a service's caddy-docker-proxy labels define."""
    routers: list[Router] = []
    snippets = []
    for site in _parse(labels):
        if site.words and site.words[0].startswith("("):
            snippets.append((site.words[0].strip("()").lower(), _snippet(site)))
        elif site.words:  # a block without an address holds Caddy's global options
            routers += _site_routers(site)
    return Routing(tuple(routers), tuple(snippets))


def caddy_port_labels(labels: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield each label that gives a site its port with `{{upstreams PORT}}`, with that port as it is written."""
    proxies = (proxy for site in _parse(labels) if site.words for proxy in site.find("reverse_proxy"))
    for proxy in proxies:
        for match in filter(None, map(_UPSTREAMS.fullmatch, proxy.words)):
            if match[3]:
                yield proxy.label, match[3]


def _parse(labels: Mapping[str, str]) -> list[_Directive]:
    root = _Directive("", "")
    for label, value in sorted(labels.items()):
        keys = label.split(".", _MAX_DEPTH)
        if _SITE.fullmatch(keys[0]):
            directive = root
            for key in keys:
                directive = directive.block.setdefault(key, _Directive(_ORDER.sub("", key), label))
            directive.words = [word[word.lastindex or 0] for word in _WORD.finditer(value)]
    return list(root.block.values())


def _problem(error: StackdError) -> Unsupported:
    return Unsupported(error.message, error.hint or _HINT)


def _snippet(site: _Directive) -> Middleware:
    try:
        scopes = _Site(site).scopes
        if len(scopes) > 1 or scopes[_ROOT].upstream is not None:
            raise site.unsupported()
        return Middleware(combine(scopes[_ROOT].rules), tuple(scopes[_ROOT].imports))
    except StackdError as error:
        return Middleware(problem=_problem(error))


def _site_routers(site: _Directive) -> Iterator[Router]:
    try:
        routers = list(_Site(site).routers())
    except StackdError as error:
        routers = [Router(Route(host="", port=0), Middleware(problem=_problem(error)))]
    for word in filter(None, ",".join(site.words).split(",")):
        address = _ADDRESS.fullmatch(word)
        try:
            host = values.host_name(address[2] if address else word)
        except StackdError as error:
            yield Router(Route(host="", port=0), unusable=Unsupported(f"{site.label}: {error.message}", "use a host name"))
            continue
        is_plain = address is not None and (address[1] == "http" or address[3] == "80")
        for router in routers:
            route = msgspec.structs.replace(router.route, host=host, tls=TLS_OFF if is_plain else TLS_AUTO)
            yield router._replace(route=route, terminates_tls=not is_plain)


class _Site:
    """Collects the directives of one site by the path that they apply to. Raises StackdError for an unsupported one."""

    def __init__(self, site: _Directive) -> None:
        self.scopes: dict[_Path, _Scope] = {_ROOT: _Scope()}
        self._site = site
        self._matchers: dict[str, _Directive] = {}
        self._fallback: list[Rules] = []
        """The rules of the site's catch-all Caddy `handle` block, which has no matcher."""
        self._is_in_fallback = False
        self._read_block(site, _ROOT)

    def routers(self) -> Iterator[Router]:
        """Yield an HTTP router, without a host name yet, for each path of the Caddy site that has a backend or a redirect.

        A path inherits the rules of its parent paths.
        """
        served = 0
        for (path, match), own in self.scopes.items():
            above = [scope for key, scope in sorted(self.scopes.items()) if scope is own or _covers(key, path)]
            serving = next((scope for scope in reversed(above) if scope.upstream is not None), above[0])
            is_handled = serving is not above[0] and any(scope.has_handle for scope in above)
            inherited = [rule for scope in above for rule in scope.rules]
            if not is_handled:
                inherited += self._fallback
            rules = combine(inherited)
            if serving.upstream is not None or rules.redirects_everything:
                served += 1
                scheme, host, port = serving.upstream or _Upstream()
                inline = Middleware(rules, tuple(name for scope in above for name in scope.imports))
                route = Route(host="", path=path, port=port, http2=scheme == "h2c")
                yield Router(route, inline, match, scheme == "https", backend_host=host)
        if not served:
            hint = 'add caddy.reverse_proxy: "{{upstreams PORT}}"'
            raise StackdError("spec.route.bad", f"the site in the label {self._site.label} has no reverse_proxy", hint=hint)

    def _read_block(self, block: _Directive, path: _Path) -> None:
        self._matchers |= {one.name: one for one in block.block.values() if one.name.startswith("@")}
        for directive in block.block.values():
            if directive.name.startswith("@") or directive.name in _LOG_DIRECTIVES:
                continue
            if directive.name == "tls" and not any(directive.find("client_auth")):
                continue
            self._read_on_matched_paths(directive, path)

    def _read_on_matched_paths(self, directive: _Directive, outer: _Path) -> None:
        """Apply a directive to each path of its matcher. IP ranges are supported only where they amount to an allowlist."""
        matcher, words = _split_matcher(directive)
        paths, networks, is_negated = self._matched(directive, matcher, outer)
        is_denial = directive.name in _DENIALS
        if is_denial != is_negated:
            raise directive.unsupported()
        if networks and directive.name not in (*_BLOCKS, *_DENIALS, "reverse_proxy"):
            raise directive.unsupported()
        for path in paths:
            scope = self.scopes.setdefault(path, _Scope())
            if networks:
                scope.rules.append(Rules(allow=(networks,)))
            if not is_denial:
                self._read_directive(directive, words, path, scope)

    def _matched(self, directive: _Directive, word: str, outer: _Path) -> tuple[list[_Path], tuple[str, ...], bool]:
        """Return the paths and client IP ranges that a Caddy matcher selects, and whether the IP ranges are negated."""
        if word == "*":
            return [outer], (), False
        if word.startswith("/"):
            lines = [["path", word]]
        elif (matcher := self._matchers.get(word)) is not None:
            lines = list(_lines(matcher))
        else:
            raise directive.unsupported()
        paths = [outer]
        networks: tuple[str, ...] = ()
        is_negated = False
        for line in lines:
            match line:
                case ["path", *patterns] if patterns and paths == [_ROOT]:
                    paths = [_path(directive, pattern) for pattern in patterns]
                case ["remote_ip" | "client_ip", *ranges] | ["not", "remote_ip" | "client_ip", *ranges] if not networks:
                    networks = tuple(_networks(ranges))
                    is_negated = line[0] == "not"
                    if not networks:
                        raise directive.unsupported()
                case _:
                    raise directive.unsupported()
        return paths, networks, is_negated

    def _read_handler(self, directive: _Directive, path: _Path, scope: _Scope) -> None:
        """Read a `handle`, `handle_path` or `route` block."""
        if directive.name == "handle" and path == _ROOT and not self._is_in_fallback:
            inherited = len(scope.rules)
            self._is_in_fallback = True
            self._read_block(directive, path)
            self._is_in_fallback = False
            if scope.upstream is not None:
                self._fallback += scope.rules[inherited:]
                del scope.rules[inherited:]
            return
        if path != _ROOT:
            if directive.name != "route" and not self._is_in_fallback:
                scope.has_handle = True
            if directive.name == "handle_path":
                scope.rules.append(Rules(strip_prefixes=(path[0],)))
        self._read_block(directive, path)

    def _read_directive(self, directive: _Directive, words: list[str], path: _Path, scope: _Scope) -> None:
        match directive.name, words:
            case "handle" | "handle_path" | "route", []:
                self._read_handler(directive, path, scope)
            case "reverse_proxy", [upstream] if scope.upstream is None:
                scope.upstream = _upstream(directive, upstream)
                scope.rules += _proxy_options(directive)
            case "import", [name]:
                scope.imports.append(name)
            case "encode", _:
                scope.rules.append(Rules(compress=True))
            case "uri", ["strip_prefix", prefix]:
                scope.rules.append(Rules(strip_prefixes=(values.path_prefix(prefix),)))
            case "header", _:
                lines = [words, *([one.name, *one.words] for one in directive.block.values() if one.name != "defer")]
                scope.rules += (_response_header(directive, line) for line in lines if line)
            case "basicauth" | "basic_auth", [] | ["bcrypt", *_] if directive.block:
                logins = tuple((one.name, _password_hash(one)) for one in directive.block.values())
                scope.rules.append(Rules(basic_auth=BasicAuth(logins=logins, keeps_authorization=True)))
            case "forward_auth", [address]:
                scope.rules.append(Rules(forward_auth=_forward_auth(directive, address)))
            case "redir", [target, *status] if "".join(status) in _STATUSES:
                base = target.removesuffix("{uri}")
                if "{" in base:
                    raise directive.unsupported()
                redirect = Redirect(
                    location=values.location(base), status=_STATUSES["".join(status)], keeps_path=base != target
                )
                scope.rules.append(Rules(redirects=(redirect,)))
            case _:
                raise directive.unsupported()


def _split_matcher(directive: _Directive) -> tuple[str, list[str]]:
    """Return a directive's matcher, which is `*` if it has none, and its other words."""
    words = directive.words
    if not words or not words[0].startswith(("/", "@", "*")):
        return "*", words
    if directive.name == "redir" and len(words) == 1:
        return "*", words  # the path is its target
    return words[0], words[1:]


def _networks(ranges: list[str]) -> Iterator[str]:
    for text in ranges:
        if text == "private_ranges":
            yield from map(values.network, _PRIVATE_RANGES)
        else:
            yield values.network(text)


def _covers(outer: _Path, path: str) -> bool:
    prefix, match = outer
    if match is PathMatch.EXACT:
        return False
    if match is not PathMatch.TEXT:
        prefix = f"{prefix.rstrip('/')}/"
    return f"{path}/".startswith(prefix)


def _lines(matcher: _Directive) -> Iterator[list[str]]:
    """Yield the conditions of a named matcher, each as a list of words."""
    if matcher.words:
        yield matcher.words
    for one in matcher.block.values():
        yield from ([one.name, *line] for line in _lines(one))


def _path(directive: _Directive, pattern: str) -> _Path:
    prefix = pattern.removesuffix("*")
    if "*" in prefix:
        raise directive.unsupported()
    if prefix == pattern:
        match = PathMatch.EXACT
    elif prefix.endswith("/"):
        match = PathMatch.SEGMENTS
    else:
        match = PathMatch.TEXT
    return values.path_prefix(prefix), match


def _upstream(directive: _Directive, word: str) -> _Upstream:
    match = _UPSTREAMS.fullmatch(word) or _NAMED_UPSTREAM.fullmatch(word)
    port = None
    if match is not None:
        default_port = "443" if match[1] == "https" else "80"
        port = whole_number(match[3] or default_port, 1, LARGEST_PORT)
    if match is None or port is None:
        message = f"the label {directive.label} does not lead to a port of this service"
        raise StackdError("spec.route.bad", message, hint='write "{{upstreams PORT}}" on the service that gets the requests')
    uses_tls = any(option.name.startswith("tls") for one in directive.find("transport") for option in one.block.values())
    return _Upstream("https" if uses_tls else match[1] or "http", match[2].lower(), port)


def _proxy_options(directive: _Directive) -> Iterator[Rules]:
    for option in directive.block.values():
        name = option.words[0].lower() if option.words else ""
        if option.name == "header_down":
            yield _response_header(option, option.words)
        elif option.name == "header_up" and "{" not in "".join(option.words):
            yield Rules(request_headers=_response_header(option, option.words).headers)
        elif option.name == "header_up" and (name.startswith("x-forwarded-") or name in ("x-real-ip", "host")):
            continue  # the proxy sets these itself
        elif not option.name.startswith(_AUTOMATIC_PROXY_OPTIONS):
            raise option.unsupported()


def _response_header(directive: _Directive, words: list[str]) -> Rules:
    if not 0 < len(words) <= 2 or "{" in "".join(words):
        raise directive.unsupported()
    header = ((values.header_name(words[0].lstrip("+-?>")), values.header_value("".join(words[1:]))),)
    return Rules(default_headers=header) if words[0].startswith("?") else Rules(headers=header)


def _password_hash(user: _Directive) -> str:
    """Return a user's bcrypt hash, which older versions of Caddy wrote in Base64."""
    text = "".join(user.words)
    try:
        hashed = text if text.startswith("$") else base64.b64decode(text).decode()
    except binascii.Error, ValueError:
        hashed = ""
    if not is_password_hash(hashed):
        raise StackdError("spec.route.bad", f"the label {user.label} has no supported password hash", hint=HASH_HINT)
    return hashed


def _forward_auth(directive: _Directive, address: str) -> ForwardAuth:
    for option in directive.block.values():
        if option.name not in ("uri", "copy_headers", "trusted_proxies"):
            raise option.unsupported()
    url = (address if "://" in address else f"http://{address}") + "".join(
        w for one in directive.find("uri") for w in one.words
    )
    values.url(url)
    return ForwardAuth(
        url=url, headers=tuple(values.header_name(w) for one in directive.find("copy_headers") for w in one.words)
    )
