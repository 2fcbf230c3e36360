"""MkDocs hooks that build the site from pages that are written for a forge.

- The navigation comes from the tables in docs/README.md, so there is only one list of pages.
- Files outside docs/ that the pages link to, such as the changelog, become part of the site under `repository/`.
- The content of list items is indented by four spaces, which MkDocs requires and forges don't.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable
from pathlib import Path

from mkdocs.config.defaults import MkDocsConfig
from mkdocs.structure.files import File, Files
from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parent
ROOT = DOCS.parent
OUTSIDE = "repository"

_CODE_OR_LINK = re.compile(r"^ *```.*?^ *```$|\]\((?!\w+:)(?P<path>[^)#\s]+)", re.DOTALL | re.MULTILINE)
_HEADING_OR_ROW = re.compile(r"^## (?P<section>.+)$|^\| \[(?P<title>[^]]+)\]\((?P<path>[^)#]+)\)", re.MULTILINE)
_LIST_MARKER = re.compile(r"- |\d+\. ")


def on_config(config: MkDocsConfig) -> None:
    """Build the navigation from the manual's table of contents."""
    config.nav = [{"Contents": "README.md"}]
    section: list[dict[str, str]] = []
    for found in _HEADING_OR_ROW.finditer((DOCS / "README.md").read_text()):
        if found["section"]:
            section = []
            config.nav.append({found["section"]: section})
        else:
            section.append({found["title"]: _site_path(_target(DOCS / "README.md", found["path"]))})


def on_files(files: Files, config: MkDocsConfig) -> None:
    """Add every file outside docs/ that links lead to. MkDocs reports the links whose target doesn't exist."""
    pending = [DOCS / file.src_uri for file in files.documentation_pages()]
    while pending:
        page = pending.pop()
        for link in filter(None, _CODE_OR_LINK.findall(page.read_text())):
            target = _target(page, link)
            if target.is_file() and files.get_file_from_path(_site_path(target)) is None:
                files.append(File.generated(config, _site_path(target), abs_src_path=str(target)))
                if target.suffix == ".md":
                    pending.append(target)


def on_page_markdown(markdown: str, page: Page, **_: object) -> str:
    """Point a page's links at the places that their targets have in the site, and indent its lists."""
    source, folder = Path(page.file.abs_src_path), Path(page.file.src_uri).parent
    return _indent_lists(_replace_links(markdown, lambda link: os.path.relpath(_site_path(_target(source, link)), folder)))


def _target(page: Path, link: str) -> Path:
    """Return the file that a link refers to. For a directory that is its README, as on a forge."""
    target = (page.parent / link).resolve()
    return target / "README.md" if target.is_dir() else target


def _site_path(file: Path) -> str:
    return str(file.relative_to(DOCS) if file.is_relative_to(DOCS) else OUTSIDE / file.relative_to(ROOT))


def _replace_links(markdown: str, replace: Callable[[str], str]) -> str:
    return _CODE_OR_LINK.sub(lambda found: f"]({replace(found['path'])}" if found["path"] else found[0], markdown)


def _indent_lists(markdown: str) -> str:
    lines, padding, in_code = [], "", False
    for line in markdown.splitlines():
        if line.startswith(" "):
            line = padding + line
        elif line:
            in_code ^= line.startswith("```")
            marker = None if in_code else _LIST_MARKER.match(line)
            padding = " " * (4 - marker.end()) if marker else ""
            if marker and lines and lines[-1].endswith("```"):
                lines.append("")
        lines.append(line)
    return "\n".join(lines)
