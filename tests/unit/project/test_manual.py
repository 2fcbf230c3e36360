"""Every code block of the manual is followed by a test, or is marked with the reason why it isn't."""

import importlib
from pathlib import Path

import pytest

from tests.manual.pages import DOCS, ROOT, Page, shows

PAGES = [
    Page(str(path.relative_to(DOCS)))
    for folder in ("getting-started", "guides", "operations")
    for path in sorted((DOCS / folder).glob("*.md"))
]


def promises():
    """Return the page and the headings that each test of tests/manual follows."""
    modules = [importlib.import_module(f"tests.manual.{path.stem}") for path in ROOT.glob("tests/manual/test_*.py")]
    return [one for module in modules for test in vars(module).values() for one in getattr(test, "follows", ())]


def test_every_block_is_followed_or_marked():
    followed = {(name, block.heading) for name, headings in promises() for block in Page(name).due(*headings)}
    due = {(page.name, block.heading) for page in PAGES for block in page.due()}
    assert sorted(due - followed) == []


def test_every_heading_that_a_test_follows_has_a_block():
    assert [(name, one) for name, headings in promises() for one in headings if not Page(name).due(one)] == []


def test_a_file_that_is_said_to_run_a_block_names_its_page():
    marks = {(page.name, block.mark) for page in PAGES for block in page.blocks if block.mark.startswith("run by")}
    assert [(name, mark) for name, mark in marks if Path(name).name not in (ROOT / mark.split()[-1]).read_text()] == []


def test_a_test_that_leaves_out_a_command_fails(tmp_path):
    (tmp_path / "page.md").write_text(
        "## A\n  ```\n  # note\n  a \\\n   b\n  c\n  ```\n<!-- not run: reason -->\n```\nd\n```\n"
    )
    page = Page(tmp_path / "page.md")
    assert page["A"].commands() == [("a b", ""), ("c", "")]

    @page.followed()
    def incomplete():
        page["A"].command(0)

    with pytest.raises(AssertionError, match=r"\['A: c'\]"):
        incomplete()


@pytest.mark.parametrize(("output", "same"), [("x\nran in  7s ok\ny\nend", True), ("end\nran in 7s ok", False), ("ran", False)])
def test_a_sample_matches_output_with_its_lines_in_order(output, same):
    assert shows("ran in 41s ok\nend", output, "41s") == same
