"""Keeps stackd's modules short enough to read from top to bottom."""

from tests.unit.project.source import PACKAGE

MAX_LINES = 600


def test_no_module_is_longer_than_the_limit():
    lengths = {str(path.relative_to(PACKAGE)): path.read_text().count("\n") for path in PACKAGE.rglob("*.py")}
    assert "__init__.py" in lengths
    assert {name: lines for name, lines in lengths.items() if lines > MAX_LINES} == {}, "split these modules by feature"
