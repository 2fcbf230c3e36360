"""Tests take their helpers from support modules, so that any test file can be changed or deleted by itself."""

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
TEST_IMPORT = re.compile(r"^\s*(from|import) tests\b.*\btest_\w+", re.MULTILINE)


def test_no_module_imports_a_test_file():
    files = [*ROOT.glob("tests/**/*.py"), *ROOT.glob("benchmarks/**/*.py")]
    assert [str(file.relative_to(ROOT)) for file in files if TEST_IMPORT.search(file.read_text())] == []
