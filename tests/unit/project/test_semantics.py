"""docs/specification/semantics.md contains exactly the sections that the code cites."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
DOCS = ROOT / "docs/specification"

_CITATION = re.compile(r"semantics (\d+(?:\.\d+)?(?:(?:, | and )\d+(?:\.\d+)?)*)")
_NUMBER = re.compile(r"\d+(?:\.\d+)?")


def cited() -> set[str]:
    found: set[str] = set()
    for path in (ROOT / "stackd").rglob("*.py"):
        for numbers in _CITATION.findall(" ".join(path.read_text("utf-8").split())):
            found.update(_NUMBER.findall(numbers))
    return found


def headings(name: str) -> list[str]:
    return re.findall(r"^##+ (.+)$", (DOCS / name).read_text("utf-8"), re.MULTILINE)


def test_sections_of_the_semantics_document_match_the_citations_in_the_code() -> None:
    written = {heading.split()[0] for heading in headings("semantics.md")}
    groups = {number for number in written if any(other.startswith(f"{number}.") for other in written)}
    assert cited() <= written
    assert written - groups <= cited()
