"""The Debian package of a development version sorts before that of the release."""

import runpy
from pathlib import Path

import pytest

BUILD = Path(__file__).parents[3] / "packaging/deb/build.py"


@pytest.mark.parametrize(("version", "debian"), [("1.1.0.dev0", "1.1.0~dev0"), ("1.1.0", "1.1.0")])
def test_only_a_development_version_gets_a_tilde(version, debian):
    assert runpy.run_path(str(BUILD))["debian_version"](version) == debian
