"""Tests of the rule for other programs' versions."""

import pytest

from stackd import __version__
from stackd.base.versions import describe_outdated, is_supported, upgrade_hint


@pytest.mark.parametrize("version", ["2.0.0", "2.0.3", "2.0.0.dev0", "2.10.0", __version__, "3.0.0"])
def test_the_previous_release_and_all_later_ones_are_supported(version):
    assert is_supported(version)


@pytest.mark.parametrize(
    "version", ["1.6.0", "1.6.99", "1.0.0", "0.9.0", "", "2", "latest", "9" * 5000 + ".0"], ids=lambda text: text[:8]
)
def test_older_and_unreadable_versions_are_not_supported(version):
    assert not is_supported(version)


def test_a_refusal_names_the_program_both_versions_and_the_way_to_upgrade():
    rule = f"but stackd {__version__} works only with 2.0 or later"
    assert describe_outdated("node west", "1.6.0") == f"node west runs stackd 1.6.0, {rule}"
    assert describe_outdated("this command") == f"this command runs a stackd before 2.0, {rule}"
    assert upgrade_hint("west") == f"upgrade west to stackd 2.0 first, and then to {__version__}"
