"""Checks that the list of what only the previous release needs is true, and that no current code depends on any of it."""

from pathlib import Path
from pkgutil import resolve_name

import pytest

import stackd
from stackd.base.previous_release import CODE, NODE_FEATURES

PACKAGE = Path(stackd.__file__).parent
LIST = "base/previous_release.py"


@pytest.fixture(scope="module")
def sources():
    found = {str(path.relative_to(PACKAGE)): path.read_text() for path in PACKAGE.rglob("*.py")}
    del found[LIST]
    return found


@pytest.mark.parametrize("feature", NODE_FEATURES)
def test_no_code_names_a_listed_node_feature(sources, feature):
    assert [name for name, text in sources.items() if f'"{feature}"' in text] == []


def test_listed_code_exists():
    assert all(map(resolve_name, CODE))


def test_every_other_module_for_the_previous_release_is_listed(sources):
    paths = [name for name in sources if name.endswith("/previous_release.py")]
    assert {f"stackd.{path.removesuffix('.py').replace('/', '.')}" for path in paths} <= set(CODE)
