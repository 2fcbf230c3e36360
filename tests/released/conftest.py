"""Fixtures for the tests that run a recorded release."""

from __future__ import annotations

import os

import pytest

from tests.released.releases import RELEASES, Release, ReleaseUnavailable


@pytest.fixture(scope="module", params=RELEASES)
def release(request: pytest.FixtureRequest) -> Release:
    """Install each recorded release in turn. Skip the test if that fails, unless STACKD_REQUIRE includes git."""
    try:
        return Release(request.param)
    except ReleaseUnavailable as error:
        if "git" in os.environ.get("STACKD_REQUIRE", ""):
            pytest.fail(str(error), pytrace=False)
        pytest.skip(str(error))
