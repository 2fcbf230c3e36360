"""The table of rules in tests/rules.md names tests that exist."""

from __future__ import annotations

import re
from pathlib import Path

TESTS = Path(__file__).resolve().parents[2]
PAGE = TESTS / "rules.md"

_DEFINED = re.compile(r"^ *(?:async )?def (test_\w+)", re.MULTILINE)
_NAMED = re.compile(r"`(test_\w+)`")


def test_every_test_named_in_the_rules_table_exists() -> None:
    defined = {name for path in TESTS.rglob("test_*.py") for name in _DEFINED.findall(path.read_text())}
    defined |= {name for path in TESTS.rglob("*_contract.py") for name in _DEFINED.findall(path.read_text())}
    rules = [line for line in PAGE.read_text().splitlines() if line.startswith("| ") and "`test_" in line]
    assert len(rules) > 80
    assert {name for line in rules for name in _NAMED.findall(line)} - defined == set()
