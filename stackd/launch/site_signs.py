"""Finds the signs that a running site is set up for a laptop, each with its likely source and its remedy."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice
from urllib.parse import urlsplit

from stackd.launch.application import Application, Service, words
from stackd.launch.files import overlay_path
from stackd.launch.routes import routes_of
from stackd.launch.site_pages import Page
from stackd.launch.variants import development_server
from stackd.launch.written_files import is_code
from stackd.spec.routing.tiers import services_behind
from stackd.spec.stack import TLS_OFF

DEBUG_PAGE = "debug-page"
DEVELOPMENT_SERVER = "development-server"
LOCALHOST = "localhost"

_SIGNS = (
    (DEBUG_PAGE, "page", r"seeing this \w+ because[\s\S]{0,300}?(DEBUG ?= ?True)"),
    (DEBUG_PAGE, "page", r"(Werkzeug Debugger|Action Controller: Exception caught|Whoops! There was an error)\.?</title>"),
    (DEBUG_PAGE, "scripts", r"/(_debugbar|_profiler|debug_toolbar)/"),
    (DEVELOPMENT_SERVER, "server", r"(WSGIServer|Werkzeug|WEBrick)"),
    (DEVELOPMENT_SERVER, "scripts", r"(@vite/client|react-refresh|hmr-client|/static/js/bundle\.js|/webpack\.js\?)"),
    (DEVELOPMENT_SERVER, "page", r"\A(\w+ request\. This host \S+ is not allowed|Invalid Host header)"),
)
"""The meaning of each sign, its place, and its pattern, whose group is quoted. None matches a page that only names a tool."""

_LOCAL_URL = re.compile(r"//((?:localhost|127\.0\.0\.1|0\.0\.0\.0|\[::1\])(?::([0-9]{2,5}))?)(?![\w.-])(/[\w-]{1,40})?")
_REQUEST = re.compile(r"""(?:(?:fetch|WebSocket|EventSource|\.get|\.post)\(|baseURL: ?)["'`]\w*:?$""")
_MODE_WORDS = frozenset({"debug", "env", "environment"})
_NOT_SHIPPED = frozenset({"cypress", "docs", "e2e", "example", "min", "sample", "spec", "test", "tests", "vendor"})
_MAX_ADDRESSES = 20
_MAX_FILES = 2000
_MAX_SOURCES = 3


@dataclass(frozen=True, slots=True)
class SiteWarning:
    sign: str
    url: str
    message: str
    source: str
    remedy: str


@dataclass(frozen=True, slots=True)
class _LocalAddress:
    """An address in a page. Unless it `is_used` there, it may be a library's default that nothing requests."""

    text: str
    port: int
    page: Page
    is_used: bool


def find_signs(application: Application, routed: str, pages: Sequence[Page]) -> list[SiteWarning]:
    """Return the warnings for the `pages` of the service `routed`. The first page is that of its route."""
    url = pages[0].url
    seen: dict[str, str] = {}
    for page in pages:
        places = {"page": page.text, "scripts": "\n".join(page.markup.scripts), "server": page.server}
        for sign, place, pattern in _SIGNS:
            if found := re.search(pattern, places[place]):
                seen.setdefault(sign, found[1])
    programs = _programs_behind(application, routed)
    overlay = overlay_path(application.file)
    warnings = []
    if DEBUG_PAGE in seen:
        message = f'{url} shows debug pages ("{seen[DEBUG_PAGE]}"), which reveal its code and settings to everybody'
        remedy = f"turn debug mode off there, or with `environment` in {overlay}, then commit and push"
        warnings.append(SiteWarning(DEBUG_PAGE, url, message, _debug_source(application, programs), remedy))
    if DEVELOPMENT_SERVER in seen:
        message = f'{url} runs a development server ("{seen[DEVELOPMENT_SERVER]}"), which is not safe for the internet'
        warnings.append(_server_warning(application, programs, url, message))
    return warnings + list(_address_warnings(application, programs, pages))


def kept_development_servers(application: Application) -> Iterator[SiteWarning]:
    """Warn of each command that starts a development server. Many of these leave no sign in a page."""
    for service in application.services.values():
        if sign := development_server(application, service, service.command):
            message = f"{service.name} runs a development server ({sign}), which is not safe for production"
            yield _server_warning(application, [service], "", message)


def _server_warning(application: Application, programs: list[Service], url: str, message: str) -> SiteWarning:
    source = " or ".join(map(_command_source, programs[:_MAX_SOURCES]))
    overlay = overlay_path(application.file)
    remedy = f"in {overlay}, set a `command` or a `build` that starts a production server, then commit and push"
    return SiteWarning(DEVELOPMENT_SERVER, url, message, source, remedy)


def _programs_behind(application: Application, routed: str) -> list[Service]:
    """Return the services that may have written a routed service's pages."""
    front = application.services[routed]
    if not front.is_proxy:
        return [front]
    behind = services_behind([routed], application.loaded.document)
    services = [service for service in application.services.values() if service.name in behind]
    return [service for service in services if not (service.is_proxy or service.is_store or service.is_worker)] or [front]


def _debug_source(application: Application, programs: list[Service]) -> str:
    sources = []
    for service in programs:
        names = {*service.document.environment, *service.image.variables}
        sources += [f"the variable {name} of {service.name}" for name in sorted(names) if words(name) & _MODE_WORDS]
    sources += [place for _, place in _search_code(application, re.compile(r"(?m)^DEBUG ?=(?! ?False)|\bdebug=True"))]
    return " or ".join(sources[:_MAX_SOURCES]) or f"the settings of {programs[0].name}, or a variable such as DEBUG"


def _command_source(service: Service) -> str:
    if service.document.command or service.document.entrypoint:
        return f"the `command` or `entrypoint` of {service.name}"
    if service.build:
        return f"the CMD of {service.name}, in {service.build.dockerfile}"
    return f"the image of {service.name}"


def _address_warnings(application: Application, programs: list[Service], pages: Sequence[Page]) -> Iterator[SiteWarning]:
    """Warn of each local address that a page uses, or that is the application's own and not only a library's."""
    url = pages[0].url
    addresses: dict[str, _LocalAddress] = {}
    for page in pages:
        for address in _local_addresses(page):
            if address.text not in addresses or address.is_used:
                addresses[address.text] = address
    if not addresses or urlsplit(url).hostname == LOCALHOST:
        return
    sources = list(_address_sources(application))
    for address in list(addresses.values())[:_MAX_ADDRESSES]:
        places = [place for found, place in sources if address.text in (found[1], _address_text(found))]
        owner = next((service for service in application.services.values() if service.target_of(address.port)), None)
        if not (address.is_used or places or owner):
            continue
        message = f"{address.page.url.partition('?')[0]} refers to {address.text}, which is each visitor's own computer"
        source = " or ".join(list(dict.fromkeys(places))[:_MAX_SOURCES])
        source = source or f"the setting of {programs[0].name} for that address, or its default"
        yield SiteWarning(LOCALHOST, url, message, source, _address_remedy(application, owner))


def _local_addresses(page: Page) -> Iterator[_LocalAddress]:
    for link in (page.location, *page.markup.links):
        for found in _LOCAL_URL.finditer(link):
            yield _LocalAddress(found[1], int(found[2] or 0), page, is_used=True)
    code = "\n".join(page.markup.code) if page.is_markup else page.text
    code = code.replace("\\/", "/")
    for found in _LOCAL_URL.finditer(code):
        is_requested = bool(_REQUEST.search(code, max(found.start() - 30, 0), found.start()))
        if is_requested or found[2] or found[3]:  # many libraries parse relative URLs against a bare http://localhost
            is_used = is_requested or page.is_markup or found[3] == "/api"
            yield _LocalAddress(_address_text(found), int(found[2] or 0), page, is_used)


def _address_text(found: re.Match[str]) -> str:
    """Return the host with its port, or else with the start of its path."""
    if found[2] or not found[3]:
        return found[1]
    return found[1] + found[3]


def _address_sources(application: Application) -> Iterator[tuple[re.Match[str], str]]:
    for name, service in application.services.items():
        for kind, values in (("build argument", service.document.build.args), ("variable", service.document.environment)):
            for key, value in values.items():
                for found in _LOCAL_URL.finditer(value or ""):
                    yield found, f"the {kind} {key} of {name}"
    yield from _search_code(application, _LOCAL_URL)


def _search_code(application: Application, pattern: re.Pattern[str]) -> Iterator[tuple[re.Match[str], str]]:
    """Yield the matches in the committed code, env files and Dockerfiles, each with its file and line."""
    paths = [path for path in application.repository.files_in("") if is_code(path) or words(path) & {"env", "dockerfile"}]
    shipped = [path for path in paths if not words(path) & _NOT_SHIPPED and "node_modules/" not in path]
    for path in shipped[:_MAX_FILES]:
        text = application.repository.text(path)
        for found in islice(pattern.finditer(text), _MAX_ADDRESSES):
            line = text.count("\n", 0, found.start()) + 1
            yield found, f"{path}:{line}"


def _address_remedy(application: Application, owner: Service | None) -> str:
    overlay = overlay_path(application.file)
    rest = f"there, or under `build.args` or `environment` in {overlay}, then commit and push"
    if owner is None:
        return f"put the public address {rest}"
    for route in routes_of(owner.document):
        scheme = "http" if route.tls == TLS_OFF else "https"
        return f"put {scheme}://{route.host} {rest}"
    return f"give {owner.name} an `x-stackd.route`, and put its address {rest}"
