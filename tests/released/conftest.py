"""Fixtures for the tests that run a recorded release."""

from __future__ import annotations

import os

import pytest

from tests.released.releases import RELEASES, Release, ReleaseUnavailable, recorded_level

_ONLY_LONG = sorted(RELEASES, key=recorded_level)[1:-1]
"""An upgrade takes minutes, so `make test-system` runs only those from the oldest and the newest release."""

_RELEASES = [pytest.param(commit, marks=[pytest.mark.long] if commit in _ONLY_LONG else []) for commit in RELEASES]


@pytest.fixture(scope="module", params=_RELEASES)
def release(request: pytest.FixtureRequest) -> Release:
    """Install each recorded release in turn. Skip the test if that fails, unless STACKD_REQUIRE includes git."""
    try:
        return Release(request.param)
    except ReleaseUnavailable as error:
        if "git" in os.environ.get("STACKD_REQUIRE", ""):
            pytest.fail(str(error), pytrace=False)
        pytest.skip(str(error))
