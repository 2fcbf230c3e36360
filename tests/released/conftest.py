"""Fixtures for the tests that run a recorded release."""

from __future__ import annotations

import os

import pytest

from stackd.base.levels import FEATURE_LEVEL
from tests.released.releases import RELEASES, Release, ReleaseUnavailable, recorded_level

_RELEASES = [
    pytest.param(commit, marks=[pytest.mark.long] if recorded_level(commit) == FEATURE_LEVEL else []) for commit in RELEASES
]
"""An upgrade takes minutes, so CI runs only those that raise the feature level."""


@pytest.fixture(scope="module", params=_RELEASES)
def release(request: pytest.FixtureRequest) -> Release:
    """Install each recorded release in turn. Skip the test if that fails, unless STACKD_REQUIRE includes git."""
    try:
        return Release(request.param)
    except ReleaseUnavailable as error:
        if "git" in os.environ.get("STACKD_REQUIRE", ""):
            pytest.fail(str(error), pytrace=False)
        pytest.skip(str(error))
