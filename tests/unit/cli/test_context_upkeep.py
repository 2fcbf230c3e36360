"""Tests of the client's warnings about its context, and of how a context follows the managers."""

import pytest
from msgspec.structs import replace

from stackd.api.transport.contexts import Context, read_context, store_context
from stackd.base.time import DAY, SECOND
from stackd.cli.core.context_upkeep import expiry_warning, follow_managers, merged_managers
from stackd.engine.state.values import UserRole
from stackd.security.authority import ROOT_LIFE_NS, CertificateAuthority
from stackd.security.identity import NodeKey, UserIdentity

NOW = 1_800_000_000 * SECOND


def a_context(days=90):
    authority, key = CertificateAuthority.create(NOW), NodeKey.create()
    pem = authority.issue(key.request(), UserIdentity("ci", UserRole.DEPLOYER, "c"), NOW, days * DAY).decode()
    return Context(name="ci", role="deployer", managers=("a",), certificate=pem, key="key", roots=authority.root.pem.decode())


@pytest.mark.parametrize(("days", "last_quiet_day"), [(3, 2), (90, 60), (900, 870)])
def test_the_warning_starts_thirty_days_ahead_or_in_the_last_third(days, last_quiet_day):
    context, then = a_context(days), NOW + last_quiet_day * DAY
    assert not expiry_warning(context, then, is_token=True)
    warning = expiry_warning(context, then + SECOND, is_token=True)
    assert f"user add ci --role deployer --expiry {days * 24}h --token`" in warning.hint


@pytest.mark.parametrize("context", [a_context(10_000), replace(a_context(), certificate="", key="", audience="c")])
def test_a_context_that_ends_with_its_root_asks_for_a_rotation(context):
    assert not expiry_warning(context, NOW, is_token=False)
    assert "ca rotate" in expiry_warning(context, NOW + ROOT_LIFE_NS - DAY, is_token=False).hint


@pytest.mark.parametrize(
    ("known", "advertised", "reached", "merged"),
    [
        pytest.param("ab", "ba", "a", "ab", id="a new leader changes nothing"),
        pytest.param("ab", "bc", "b", "bca", id="a removed manager is tried last"),
        pytest.param("n", "a", "n", "na", id="an address behind NAT stays first"),
        pytest.param("a", "a", "t", "a", id="a tunnel given with --host is not kept"),
        pytest.param("abcdefg", "z", "z", "zabcde", id="former addresses are limited"),
    ],
)
def test_merged_managers(known, advertised, reached, merged):
    assert merged_managers(tuple(known), tuple(advertised), reached) == tuple(merged)


def test_a_file_that_is_read_only_or_was_replaced_is_left_alone(tmp_path):
    store_context(path := tmp_path / "ci.json", context := a_context())
    assert not follow_managers(a_context(), path, ("a", "b"), "a")
    path.chmod(0o400)
    assert "lacks the managers at b" in follow_managers(context, path, ("a", "b"), "a").message
    assert read_context(path) == context
