"""Fixtures for the tests that run a recorded release."""

from __future__ import annotations

import os

import pytest

from tests.released.releases import PREVIOUS_RELEASE, Release, ReleaseUnavailable


@pytest.fixture(scope="module")
def release(request: pytest.FixtureRequest) -> Release:
    """Install the previous release, or the one that an indirect parameter names.

    Skip the test if that fails, unless STACKD_REQUIRE includes git.
    """
    try:
        return Release(getattr(request, "param", PREVIOUS_RELEASE))
    except ReleaseUnavailable as error:
        if "git" in os.environ.get("STACKD_REQUIRE", ""):
            pytest.fail(str(error), pytrace=False)
        pytest.skip(str(error))
