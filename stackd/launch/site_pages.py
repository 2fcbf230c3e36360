"""Chooses the pages of a running site to look at: its first page, that page's scripts, and one that doesn't exist."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property
from html.parser import HTMLParser
from urllib.parse import quote, urljoin, urlsplit

MISSING_PATH = "/no-such-page-for-stackd"
MAX_REDIRECTS = 3
MAX_SCRIPTS = 20

_LINKING = frozenset({"action", "href", "src"})
_MAX_MARKUP = 512 * 1024


class Markup(HTMLParser):
    """The parts of a page that a browser acts on. Text for the reader is left out, since a manual may mention localhost."""

    def __init__(self) -> None:
        super().__init__()
        self.base = ""
        self.links: list[str] = []
        self.scripts: list[str] = []
        self.code: list[str] = []
        """Inline scripts, and the attributes that are meant for scripts."""
        self._is_in_script = False

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        values = {name: value for name, value in attrs if value}
        self.links += [value for name, value in values.items() if name in _LINKING]
        self.code += [value for name, value in values.items() if name.startswith(("data-", "hx-", "on", "content"))]
        self._is_in_script = tag == "script"
        if tag == "script" and "src" in values:
            self.scripts.append(values["src"])
        elif values.get("rel") == "modulepreload" and "href" in values:
            self.scripts.append(values["href"])
        elif tag == "base":
            self.base = values.get("href", "")

    def handle_endtag(self, tag: str) -> None:
        self._is_in_script = False

    def handle_data(self, data: str) -> None:
        if self._is_in_script:
            self.code.append(data)


@dataclass(frozen=True)
class Page:
    """An answer of the site, with its headers `Server` and `Location`."""

    url: str
    text: str = ""
    server: str = ""
    location: str = ""
    status: int = 0

    @property
    def is_markup(self) -> bool:
        return self.text.lstrip().startswith("<")

    @cached_property
    def markup(self) -> Markup:
        markup = Markup()
        if self.is_markup:
            with suppress(AssertionError, ValueError):  # the parser raises these for broken declarations and references
                markup.feed(self.text[:_MAX_MARKUP])
        return markup


def visit(url: str, fetch: Callable[[str], Page]) -> Iterator[Page]:
    """Yield the pages to look at. `fetch` is only called for the origin of `url`."""
    for page in follow_redirects(url, fetch):
        yield page
    yield from follow_redirects(url + MISSING_PATH, fetch)
    scripts = (_within_origin(page.url, page.markup.base, script) for script in page.markup.scripts)
    yield from map(fetch, list(dict.fromkeys(filter(None, scripts)))[:MAX_SCRIPTS])


def follow_redirects(url: str, fetch: Callable[[str], Page]) -> Iterator[Page]:
    """Yield a page, and those of the same origin that it redirects to."""
    page = fetch(url)
    yield page
    origin = urlsplit(url)
    for _ in range(MAX_REDIRECTS):
        # A program behind a proxy often names http, from which a visitor is sent back.
        location = re.sub(f"^http(?=://{re.escape(origin.netloc)}/)", origin.scheme, page.location)
        target = _within_origin(page.url, location)
        if not location or target is None:
            return
        page = fetch(target)
        yield page


def _within_origin(url: str, *references: str) -> str | None:
    """Resolve references in turn, from `url`. Return None if they lead elsewhere."""
    target = url
    try:
        for reference in references:
            target = urljoin(target, reference)
        if urlsplit(target)[:2] != urlsplit(url)[:2]:
            return None
    except ValueError:
        return None
    return quote(target, safe="%/:=&?~#+!$,;'@()*[]")
