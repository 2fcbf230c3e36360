"""Tests of the admission of users who are limited to some stacks, or who log in with OIDC tokens."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.engine.admit.inputs import PutUser, Rejected, RemoveUser, UpdateNode
from stackd.engine.state.model import User
from stackd.engine.state.values import Principal, PrincipalKind, Role, UserRole
from stackd.engine.state.values.user_limits import OidcBinding, StackLimit
from stackd.manager.views.users import user_problems
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.support.builders.routes import RoutedCluster

SHOP = StackLimit(stacks=("shop",))


def binding(issuer: str = "https://ci.test", *claims: tuple[str, str]) -> OidcBinding:
    return OidcBinding(issuer=issuer, claims=claims or (("repository_id", "1"),))


def put(cluster: ToyCluster, role: UserRole = UserRole.DEPLOYER, **fields: Any) -> str:
    reply = cluster.submit(PutUser(name="ci", role=role, principal=TEST_USER, **fields))
    return reply.code if isinstance(reply, Rejected) else ""


@pytest.mark.parametrize(
    "fields",
    [
        {"role": UserRole.ADMIN, "limit": SHOP},
        {"role": UserRole.ADMIN, "oidc": binding()},
        *({"limit": StackLimit(stacks=stacks)} for stacks in ((), ("",), ("a b",), ("[a-z]",), ("a",) * 101)),
        {"limit": StackLimit(stacks=("shop",), hosts=("a..test",))},
        *({"limit": StackLimit(stacks=("shop",), allowed=(entry,))} for entry in ("host", "/", "/srv/..", "env:A")),
        {"oidc": OidcBinding(issuer="https://ci.test", claims=())},
        *({"oidc": binding(url)} for url in ("http://ci.test", "http://localhost.ci.test", "https://a@ci.test", "ci.test")),
        *({"oidc": binding("https://ci.test", *claims)} for claims in ([("aud", "c")], [("a", "")], [("a", "1"), ("a", "2")])),
    ],
    ids=str,
)
def test_invalid_user_restriction_is_refused(fields: dict[str, Any]) -> None:
    cluster = ToyCluster()
    assert put(cluster, **fields) == (
        "cluster.user.oidc" if "oidc" in fields and "role" not in fields else "cluster.user.limit"
    )
    assert "ci" not in cluster.view.users


def test_updating_a_user_without_repeating_its_stack_limit_or_oidc_login_is_refused() -> None:
    cluster = ToyCluster()
    assert put(cluster, limit=SHOP, oidc=binding()) == ""
    assert [put(cluster, oidc=binding()), put(cluster, limit=SHOP)] == ["cluster.user.limit", "cluster.user.oidc"]
    cluster.submit(RemoveUser(name="ci", principal=TEST_USER))
    assert put(cluster) == ""


def test_changing_a_users_oidc_login_revokes_its_certificates_but_changing_its_stack_limit_does_not() -> None:
    cluster, generations = ToyCluster(), []
    for fields in ({}, {"limit": SHOP}, {"limit": SHOP, "oidc": binding()}, {"limit": SHOP, "oidc": binding("https://b.test")}):
        assert put(cluster, **fields) == ""
        generations.append(cluster.view.users["ci"].generation)
    assert [generations.index(one) for one in generations] == [0, 0, 2, 3]


def test_stack_and_host_patterns_of_a_restricted_user_match_whole_names_only() -> None:
    limit = StackLimit(stacks=("shop", "shop-pr-*"), hosts=("pr-*.example.com",))
    assert list(filter(limit.covers, ("shop", "shop-pr-7", "shop2", "my-shop", "Shop", "shop-pr", ""))) == ["shop", "shop-pr-7"]
    hosts = ("pr-7.example.com", "pr-7.a.example.com", "*.example.com", "pr-7.example.com.test")
    assert list(filter(limit.covers_host, hosts)) == ["pr-7.example.com"]
    assert not StackLimit(stacks=("*",)).covers("")


GITHUB = "https://token.actions.githubusercontent.com"


@pytest.mark.parametrize(
    ("issuer", "claim", "is_open"),
    [
        (GITHUB, ("ref", "refs/heads/main"), True),
        (f"{GITHUB}/", ("job_workflow_ref", "a/b/.github/workflows/c.yml@refs/heads/main"), True),
        (GITHUB, ("sub", "environment:production"), True),
        ("https://gitlab.com", ("ref_protected", "true"), True),
        (GITHUB, ("sub", "repo:a/b:ref:refs/heads/main"), False),
        (GITHUB, ("repository_owner_id", "1"), False),
        ("https://ci.test", ("ref", "refs/heads/main"), False),
    ],
)
def test_user_whom_any_repository_matches_is_refused_if_new_and_a_problem_otherwise(issuer, claim, is_open) -> None:
    shop, oidc = RoutedCluster(), binding(issuer, claim)
    assert put(shop.cluster, oidc=oidc) == "cluster.user.oidc" * is_open
    shop.put(User(name="ci", role=UserRole.DEPLOYER, created_at=shop.now, oidc=oidc))
    assert put(shop.cluster, oidc=oidc) == ""
    assert [one.subject for one in user_problems(shop.view)] == ["ci"] * is_open


@pytest.mark.parametrize("role", [None, Role.WORKER])
def test_role_of_a_node_is_not_taken_for_the_role_of_the_remote_admin_who_changes_it(role) -> None:
    cluster = ToyCluster()
    put(cluster, UserRole.ADMIN)
    node = max(cluster.view.nodes.values(), key=lambda node: node.id)
    admin = Principal(kind=PrincipalKind.CERTIFICATE, name="ci")
    reply = cluster.submit(UpdateNode(id=node.id, principal=admin, role=role, labels=(("disk", "ssd"),)))
    assert not isinstance(reply, Rejected), reply
