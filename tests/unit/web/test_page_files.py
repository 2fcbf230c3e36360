"""The page's own files fit together, and the daemon."""

from __future__ import annotations

import gzip
import re
from pathlib import Path

import stackd.web
from stackd.web.actions import DEEDS

PAGE = Path(stackd.web.__file__).parent / "page"
SCRIPTS = {path.name: path.read_text() for path in (PAGE / "js").glob("*.js")}


def test_what_the_page_offers_is_what_can_be_done() -> None:
    table = SCRIPTS["actions.js"].partition("const ACTIONS = {")[2].partition("\n};")[0]
    assert set(re.findall(r"^  (\w+): \{", table, re.MULTILINE)) == set(DEEDS)


def test_every_file_that_is_imported_is_there() -> None:
    for text in SCRIPTS.values():
        assert set(re.findall(r"from '\./(.*?)'", text)) <= SCRIPTS.keys()


def test_no_file_is_loaded_from_elsewhere_and_no_text_becomes_markup() -> None:
    for text in SCRIPTS.values():
        assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|https?://(?!www\.w3\.org)", text)


def test_the_page_is_small() -> None:
    files = [path for path in PAGE.rglob("*") if path.is_file()]
    assert sum(len(gzip.compress(path.read_bytes())) for path in files) <= 30 * 1024
