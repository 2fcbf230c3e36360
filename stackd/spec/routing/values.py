"""Parsers for the values in HTTP routes. Each returns the normalized value or raises StackdError `spec.route.bad`."""

from __future__ import annotations

import re
from ipaddress import ip_network
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.numbers import whole_number
from stackd.spec.nodes import shortened
from stackd.spec.syntax.ports import LARGEST_PORT

MAX_HOST = 253
"""Maximum length of a host name (RFC 1035)."""

MAX_PATH = 200
MAX_HEADER_VALUE = 8_000

_HOST = re.compile(r"(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)(\.[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?)*")
_PATH = re.compile(r"/[A-Za-z0-9._~!$&'()*+,;=@%/-]*")
_ADDRESS = re.compile(r"[0-9.]+")
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,127}")
_HEADER = re.compile(r"[A-Za-z0-9_-]{1,100}")
_URL = re.compile(r"(https?)://([A-Za-z0-9._-]{1,253})(?::(\d{1,5}))?([/?][!-~]{0,2000})?")
_FRAMING_HEADERS = ("connection", "content-length", "transfer-encoding", "upgrade")


class Url(NamedTuple):
    """The parts of an HTTP URL. `target` is its path and query."""

    scheme: str
    host: str
    port: int
    target: str


def _invalid(text: str, what: str, hint: str) -> StackdError:
    return StackdError("spec.route.bad", f'"{shortened(text)}" is not a valid {what}', hint=hint)


def host_name(text: str) -> str:
    """Validate and normalize a host name."""
    name = text.lower().removesuffix(".")
    if not _HOST.fullmatch(name) or len(name) > MAX_HOST or _ADDRESS.fullmatch(name):
        hint = "use letters, digits, - and dots; *.example.com matches the direct subdomains of example.com"
        raise _invalid(text, "host name", hint if text.isascii() else "use the Punycode form (xn--...)")
    return name


def path_prefix(text: str) -> str:
    """Validate a route's path prefix and strip its trailing slash."""
    if not _PATH.fullmatch(text) or "//" in text or len(text) > MAX_PATH:
        raise _invalid(text, "path", "start the path with /, as in /api")
    return text.rstrip("/") or "/"


def network(text: str) -> str:
    """Normalize an IP address or network to CIDR notation."""
    try:
        return str(ip_network("" if "%" in text else text.strip(), strict=False))
    except ValueError:
        raise _invalid(text, "network", "use an address or CIDR notation, such as 10.0.0.0/8 or 2001:db8::/32") from None


def reference(text: str) -> str:
    """Validate the name by which a route refers to a secret or a middleware."""
    if not _NAME.fullmatch(text):
        raise _invalid(text, "name", "use letters, digits, -, _ and dots")
    return text


def header_name(text: str) -> str:
    """Validate the name of an HTTP header that a rule sets."""
    if not _HEADER.fullmatch(text):
        raise _invalid(text, "header name", "use letters, digits and -")
    if text.lower() in _FRAMING_HEADERS:
        raise _invalid(text, "header for a rule", "remove the header: the ingress proxy manages it")
    return text


def header_value(text: str) -> str:
    """Validate the value of an HTTP header. Line breaks, as in a folded YAML string, become spaces."""
    value = " ".join(text.split())
    if not value.isprintable() or len(value) > MAX_HEADER_VALUE:
        raise _invalid(text, "header value", f"use at most {MAX_HEADER_VALUE} printable characters")
    return value


def url(text: str) -> Url:
    """Parse an http or https URL that has no user name."""
    match = _URL.fullmatch(text.strip())
    port = whole_number(match[3] or ("443" if match[1] == "https" else "80"), 1, LARGEST_PORT) if match else None
    if match is None or port is None:
        raise _invalid(text, "URL", "use the form http://HOST:PORT/PATH")
    return Url(match[1], match[2].lower(), port, "/" + (match[4] or "").removeprefix("/"))


def location(text: str) -> str:
    """Validate the URL, or the absolute path on the same host, to which a browser is sent."""
    url(f"http://host{text}" if text.startswith("/") else text)
    return text.strip()


def redirect_target(text: str) -> str:
    """Validate the target of a route's `redirect`: a host name, or a URL to which the request's path is appended."""
    if "://" in text and "?" not in text:
        return location(text).rstrip("/")
    if text.startswith("*") or "/" in text:
        raise _invalid(text, "redirect target", "use a host name, or a URL without a query")
    return host_name(text)
