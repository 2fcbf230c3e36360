"""Tests of the announcements of expiring roots and users' certificates, and of the extension of an expired root."""

import pytest

from stackd.api.cluster import IssueRestrictedUserRequest, RotateRootRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import DAY, HOUR, SECOND
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.values import Role, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.auth.expiries import ExpiryRecorder
from stackd.manager.ingress.certificates import ROOT
from stackd.manager.views.routes.certificates import certificate_problems
from stackd.manager.views.users import user_expiry_problems
from stackd.security.authority import ROOT_LIFE_NS, CertificateAuthority
from stackd.security.identity import NodeKey, issuer_name_and_key, verify_certificate
from tests.support.fakes.manager_cluster import ANN, play


async def upgraded_leader(cluster):
    host = await cluster.bootstrap()
    await host.manager.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
    return host


def problems_after(host, days, find=user_expiry_problems):
    return [one for one in find(host.manager.writer.view, host.clock.now() + days * DAY) if "of node" not in one.what]


async def issue(host, life_ns):
    limit = StackLimit(stacks=("shop", "pr-*"), hosts=("shop.test",), allowed=("/srv/shop",), decrypts=True)
    request = IssueRestrictedUserRequest(
        name="ci", role=UserRole.DEPLOYER, request=host.key.request(), life_seconds=life_ns // SECOND, limit=limit
    )
    await host.manager.cluster.issue_restricted_user(request, ANN)


def test_a_token_is_announced_with_the_command_that_keeps_its_restrictions_until_it_is_renewed():
    async def scenario(cluster):
        host = await upgraded_leader(cluster)
        await issue(host, 90 * DAY)
        await issue(host, HOUR)
        assert not problems_after(host, 59)
        (problem,) = problems_after(host, 61)
        assert "--expiry 2160h --stacks '" in problem.next
        assert "--hosts shop.test --allow /srv/shop --decrypt`" in problem.next
        assert [problems_after(host, day)[0].remind_daily for day in (61, 88, 91)] == [False, True, False]
        await issue(host, 365 * DAY)
        assert not problems_after(host, 91)

    play(scenario)


@pytest.mark.parametrize("is_rotating", [False, True])
def test_an_expired_root_signs_nothing_until_it_is_extended_with_its_own_key(is_rotating):
    async def scenario(cluster):
        host = await upgraded_leader(cluster)
        issuer, request, days = host.manager.issuer, NodeKey.create().request(), ROOT_LIFE_NS // DAY
        old = issuer.issue_user(request, "ci", UserRole.ADMIN, 2 * ROOT_LIFE_NS)
        levels = [[one.level for one in problems_after(host, days - left, certificate_problems)] for left in (91, 89, 29)]
        assert levels == [[], ["know"], ["act"]]
        if is_rotating:
            await host.manager.cluster.rotate_root(RotateRootRequest(), ANN)
        host.clock.off = ROOT_LIFE_NS + DAY
        now = host.clock.now()
        await ExpiryRecorder(host.manager.writer, host.clock, lambda: CertificateAuthority.create(now).root.pem).reconcile()
        with pytest.raises(StackdError, match="root certificate expired"):
            issuer.issue_node(request, host.node_id, Role.MANAGER)
        with pytest.raises(StackdError, match="root certificate expired"):
            issuer.rotation_to(b"", b"")
        await ExpiryRecorder(host.manager.writer, host.clock, issuer.extended_roots).reconcile()
        verify_certificate(issuer.issue_node(request, host.node_id, Role.MANAGER), issuer.roots, now)
        with pytest.raises(StackdError, match="user ci has expired"):
            verify_certificate(old, issuer.roots, now)

    play(scenario)


def test_the_root_for_local_names_keeps_its_key_and_the_end_of_the_former_one_is_announced(monkeypatch):
    async def scenario(cluster):
        host = await upgraded_leader(cluster)
        certificates = host.manager.writer.view.certificates
        await cluster.until(lambda: "wiki.internal" in certificates)
        former = certificates.get(ROOT)
        host.clock.off = 2500 * DAY
        await cluster.until(lambda: certificates.get(ROOT).until > former.until)
        assert issuer_name_and_key(certificates.get(ROOT).chain) == issuer_name_and_key(former.chain)
        assert not problems_after(host, 3600 - 2500, certificate_problems)
        assert "stackd trust" in problems_after(host, 3630 - 2500, certificate_problems)[0].next

    monkeypatch.setattr("stackd.manager.manager.CERTIFICATES_SECONDS", 0.05)
    monkeypatch.setattr("stackd.manager.ingress.certificates.wanted_hosts", lambda _: {"wiki.internal"})
    play(scenario)
