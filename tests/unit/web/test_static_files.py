"""Tests that the dashboard's static files are consistent with each other and with the server."""

from __future__ import annotations

import gzip
import re
from pathlib import Path

import stackd.web
from stackd.web.actions import ACTIONS

PAGE = Path(stackd.web.__file__).parent / "page"
SCRIPTS = {path.name: path.read_text() for path in (PAGE / "js").glob("*.js")}


def test_dashboard_buttons_match_the_server_actions() -> None:
    table = SCRIPTS["actions.js"].partition("const ACTIONS = {")[2].partition("\n};")[0]
    assert set(re.findall(r"^  (\w+): \{", table, re.MULTILINE)) == set(ACTIONS)


def test_dashboard_scripts_import_only_existing_files() -> None:
    for text in SCRIPTS.values():
        assert set(re.findall(r"from '\./(.*?)'", text)) <= SCRIPTS.keys()


def test_dashboard_scripts_use_no_external_urls_or_html_injection() -> None:
    for text in SCRIPTS.values():
        assert not re.search(r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|https?://(?!www\.w3\.org)", text)


def test_dashboard_files_fit_in_100_kb_gzipped() -> None:
    files = [path for path in PAGE.rglob("*") if path.is_file()]
    assert sum(len(gzip.compress(path.read_bytes())) for path in files) <= 100_000
