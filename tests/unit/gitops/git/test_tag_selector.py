import shlex
from itertools import pairwise

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.git.tag_selector import RunningTag, Tag, parse_selector, validate_source_ref


def highest(ref, tags):
    listing = parse_selector(ref).list_tags({f"refs/tags/{name}": f"commit of {name}" for name in tags.split()})
    return next(iter(listing.selected), None)


@pytest.mark.parametrize(
    ("selector", "expected", "others"),
    [
        ("*", "1.10.0", "v1.9.0 latest 20240131 v2.0.0-rc.1 shop/v3.0.0"),
        ("v*", "v1.0.0", "v1 v1.0 2.0.0 very-new"),
        ("v1.*", "v1.2.0+build-5", "v10.0.0 v1.1.0"),
        ("10.4.*", "v10.4.2", "10.5.0 10.40.0"),
        ("shop-*", "shop-10", "shop-9 shop-admin-20"),
        ("v*-eu", "v1.0-eu", "v2.0 v2.0-us v2.0-rc.1-eu"),
        ("s3/v* <2", "s3/v1.0.0", "s3/v2.0.0 v1.5.0"),
        (">= 1.2, <2 !=1.4.1", "1.4.0", "1.4.1 2.0.0"),
        ("<=1.2", "1.2.9", "1.2.0 1.3.0"),
        ("^1.2", "1.9.0", "1.2.0 2.0.0"),
        ("^0.3", "0.3.5", "0.4.0"),
        ("~1.2.3", "1.2.4", "1.3.0"),
        ("<2 prereleases", "1.1.0-rc.1", "1.0.0 2.0.0-rc.1"),
        ("*", "2027.01.02.1", "2026.12.31 2027.01.02"),
    ],
)
def test_the_highest_selected_version_is_chosen(selector, expected, others):
    assert highest(f"tags:{selector}", f"{expected} {others}").name == expected


@pytest.mark.parametrize("selector", [">1.2", ">=1.3", "^1.3", "~1.2.6", "=1.2.4"])
def test_a_version_outside_the_range_is_never_chosen(selector):
    assert highest(f"tags:{selector}", "1.2.5") is None


def test_prereleases_are_ordered_by_semantic_versioning():
    for lower, higher in pairwise(["-alpha", "-alpha.1", "-alpha.beta", "-beta.2", "-beta.11", "-rc.1", ""]):
        assert highest("tags:* prereleases", f"1.0.0{lower} 1.0.0{higher}").name == f"1.0.0{higher}"


@pytest.mark.parametrize("ref", ["", "main", "v1.2.3", "1.x", ">=1.2", "tags", "tags/v1", "refs/tags/v1"])
def test_a_name_that_git_allows_is_no_selector(ref):
    assert validate_source_ref(ref) == ref


@pytest.mark.parametrize(
    "selector",
    ["", "v1*", "1.x", "v*.*", "v*.0", "a* b*", ">=", ">=1.*", "1 || 2", "../*", "[ab]*", ">=1-0", "*\n", ">1 " * 200],
)
def test_an_unclear_selector_is_refused(selector):
    with pytest.raises(StackdError, match="invalid ref"):
        validate_source_ref(f"tags:{selector}")


@pytest.mark.parametrize("deleted", ["v2", "v2.0.0+5", "v2.0.0-rc.1"])
def test_the_hint_of_a_downgrade_allows_it_and_keeps_later_versions(deleted):
    running = RunningTag("ops", Tag(deleted, "new"))
    with pytest.raises(StackdError, match="downgrade") as caught:
        parse_selector("tags:v* prereleases").check_no_downgrade(Tag("v1.0.0", "old"), running)
    ref = shlex.split(caught.value.hint.split("`")[1])[-1]
    parse_selector(ref).check_no_downgrade(Tag("v1.0.0", "old"), running)
    assert highest(ref, "v1.0.0 v2.0.1").name == "v2.0.1"
