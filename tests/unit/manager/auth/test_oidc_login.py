"""Tests of the exchange of OIDC tokens for certificates, against an issuer on the loopback interface."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from random import Random
from typing import Any

import jwt
import pytest

from stackd.api.transport.join_protocol import OidcLoginRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.engine.admit.inputs import CreateAuthority, PutUser, RaiseLevel
from stackd.engine.state.values import SYSTEM, UserRole
from stackd.engine.state.values.user_limits import OidcBinding, StackLimit
from stackd.manager.auth import issuer_keys
from stackd.manager.auth.issuer import Issuer, new_authority
from stackd.manager.auth.oidc_login import REFUSALS_PER_MINUTE, OidcLogin
from stackd.security.identity import NodeKey, UserIdentity, verify_certificate
from stackd.security.keys import Purpose
from tests.fuzz.values import odd_json
from tests.support.builders.live_manager import LiveManager
from tests.support.fakes.oidc_issuer import JOB, OidcIssuer, oidc_issuer

CLUSTER = "c1"
REQUEST = NodeKey.create().request()
NOW = Instant(1_800_000_000 * SECOND)


class FixedClock:
    def now(self) -> Instant:
        return NOW


class Logins:
    """A manager whose user `ci` logs in with the tokens that `issuer` signs for the main branch of one repository."""

    def __init__(self, live: LiveManager, issuer: OidcIssuer) -> None:
        self.live, self.issuer = live, issuer
        self._sealer = live.key.sealer(Purpose.AUTHORITY)
        self.login = OidcLogin(
            lambda: live.view, live.writer.submit, Issuer(lambda: live.view.authority, self._sealer, FixedClock())
        )

    async def prepare(self) -> None:
        oidc = OidcBinding(issuer=self.issuer.url, claims=(("repository_id", "4711"), ("ref", "refs/heads/main")))
        await self.live.submit(
            RaiseLevel(level=FEATURE_LEVEL),
            CreateAuthority(authority=new_authority(self._sealer, CLUSTER, NOW), principal=SYSTEM),
            PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=StackLimit(stacks=("shop",)), oidc=oidc),
            PutUser(name="ann", role=UserRole.ADMIN, principal=SYSTEM),
        )

    async def refusal(self, token: str, user: str = "ci") -> str:
        """Log in, and return the error's message, or ""."""
        try:
            await self.login.log_in(OidcLoginRequest(user=user, token=token, request=REQUEST, peer="10.0.0.9"))
        except StackdError as error:
            return error.message
        return ""

    def audit(self, kind: str) -> list[str]:
        return [f"{one.principal} {one.message}" for one in self.live.view.events_after(0) if one.kind == kind]


@pytest.fixture
def issuer(monkeypatch: pytest.MonkeyPatch) -> Iterator[OidcIssuer]:
    monkeypatch.setattr(issuer_keys, "FETCH_INTERVAL_SECONDS", 0.0)
    with oidc_issuer() as started:
        yield started


def with_logins(issuer: OidcIssuer, scenario: Callable[[Logins], Awaitable[None]]) -> None:
    async def main() -> None:
        async with LiveManager(delay_seconds=0).running(node=False) as live:
            logins = Logins(live, issuer)
            await logins.prepare()
            await scenario(logins)

    asyncio.run(main())


@pytest.mark.parametrize("algorithm", ["RS256", "ES256"])
def test_oidc_token_gets_a_restricted_certificate_for_15_minutes_and_its_ci_job_is_audited(
    issuer: OidcIssuer, algorithm: str
) -> None:
    async def scenario(logins: Logins) -> None:
        issuer.rotate(algorithm)
        request = OidcLoginRequest(user="ci", token=issuer.token(CLUSTER, repository_id=4711), request=REQUEST, peer="10.0.0.9")
        response = await logins.login.log_in(request)
        found = verify_certificate(response.certificate, response.roots, NOW)
        assert found.identity == UserIdentity("ci", UserRole.DEPLOYER, CLUSTER, logins.live.view.users["ci"].generation, True)
        assert found.not_after == NOW + 15 * MINUTE
        job = 'repository "acme/shop", ref "refs/heads/main", commit "0a1b2c3", run "99"'
        assert logins.audit("user.login") == [f"certificate:ci logged in from 10.0.0.9 for {job}"]

    with_logins(issuer, scenario)


def test_token_with_a_wrong_claim_is_refused_and_only_the_audit_log_has_the_expected_value(issuer: OidcIssuer) -> None:
    now = int(time.time())
    cases: list[tuple[dict[str, Any], str]] = [
        ({"repository_id": "471"}, 'its claim "repository_id" is "471"; expected "4711"; issued for repository "acme/shop"'),
        ({"ref": "refs/heads/main2"}, 'its claim "ref" is "refs/heads/main2"; expected "refs/heads/main"'),
        ({"repository_id": None}, 'it has no claim "repository_id"'),
        ({"repository_id": {"4711": 1}}, 'its claim "repository_id" is {'),
        ({"aud": "another-cluster"}, 'its claim "aud" is "another-cluster"; expected "c1"'),
        ({"aud": None}, 'it has no claim "aud"'),
        ({"iss": f"{issuer.url}/x"}, 'its claim "iss" is'),
        ({"exp": now - 1}, "it has expired"),
        ({"exp": now - 3600}, "it has expired"),
        ({"exp": None}, 'it has no claim "exp"'),
        ({"nbf": now + 3600}, "it is not valid yet"),
    ]

    async def scenario(logins: Logins) -> None:
        for claims, reason in cases:
            refusal = await logins.refusal(issuer.token(CLUSTER, **claims))
            assert reason.partition(";")[0] in refusal
            assert "expected" not in refusal
            assert logins.audit("user.login_refused")[-1].startswith(
                f"certificate:(anonymous) token from 10.0.0.9 refused: {reason}"
            )
        assert logins.audit("user.login") == []

    with_logins(issuer, scenario)


def test_token_that_the_issuer_has_not_signed_is_refused(issuer: OidcIssuer) -> None:
    good = issuer.token(CLUSTER)
    claims = jwt.decode(good, options={"verify_signature": False})
    head, _, signature = good.split(".")
    tokens = [
        OidcIssuer(issuer.url).token(CLUSTER),  # another key with the same ID
        jwt.encode(claims, "", "none"),
        jwt.encode(claims, "s" * 32, "HS256", {"kid": "key-1"}),
        f"{head}.{issuer.token(CLUSTER, run_id='1').split('.')[1]}.{signature}",
    ]

    async def scenario(logins: Logins) -> None:
        for token in tokens:
            assert "no current key of the issuer has signed it" in await logins.refusal(token)
        for token in ("", "a.b.c", good[:40]):
            assert "not a JSON Web Token" in await logins.refusal(token)
        for user in ("ann", "nobody"):
            assert "no user of that name is set up for OIDC login" in await logins.refusal(good, user)
        assert await logins.refusal(good) == ""

    with_logins(issuer, scenario)


def test_new_oidc_signing_key_is_accepted_at_once_and_a_withdrawn_one_is_refused(
    issuer: OidcIssuer, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(logins: Logins) -> None:
        first = issuer.token(CLUSTER)
        assert (await logins.refusal(first), await logins.refusal(first), issuer.key_fetches) == ("", "", 1)
        issuer.rotate(keep_old=True)
        second = issuer.token(CLUSTER)
        assert (await logins.refusal(second), await logins.refusal(first), issuer.key_fetches) == ("", "", 2)
        issuer.rotate()
        third = issuer.token(CLUSTER)
        assert await logins.refusal(third) == ""
        assert "no current key" in await logins.refusal(second)
        issuer.rotate()
        monkeypatch.setattr(issuer_keys, "MAX_AGE_SECONDS", 0.0)
        assert "no current key" in await logins.refusal(third)

    with_logins(issuer, scenario)


def test_flood_of_forged_oidc_tokens_shares_key_fetches_and_does_not_fill_the_audit_log(issuer: OidcIssuer) -> None:
    forged, count = OidcIssuer(issuer.url).token(CLUSTER), 3 * REFUSALS_PER_MINUTE

    async def scenario(logins: Logins) -> None:
        assert all(await asyncio.gather(*(logins.refusal(forged) for _ in range(count))))
        assert issuer.key_fetches <= 2
        assert REFUSALS_PER_MINUTE <= len(logins.audit("user.login_refused")) < count
        await logins.refusal(issuer.token(CLUSTER, ref="x"))
        assert 'its claim "ref"' in logins.audit("user.login_refused")[-1]

    with_logins(issuer, scenario)


@pytest.mark.parametrize(
    ("path", "document", "reason"),
    [
        ("/keys", None, "404"),
        ("/keys", {"keys": "none"}, "Expected `array`"),
        ("/.well-known/openid-configuration", {"issuer": "https://ci.test", "jwks_uri": ""}, "names a different issuer"),
        ("/.well-known/openid-configuration", {"jwks_uri": "ftp://127.0.0.1/keys"}, "not an https URL"),
    ],
)
def test_failing_oidc_issuer_is_reported_and_queried_again_at_the_next_login(
    issuer: OidcIssuer, path: str, document: Any, reason: str
) -> None:
    async def scenario(logins: Logins) -> None:
        issuer.overrides[path] = document and {"issuer": issuer.url, **document}
        refusal = await logins.refusal(issuer.token(CLUSTER))
        assert refusal.startswith(f"cannot fetch the signing keys of {issuer.url}")
        assert reason in refusal
        issuer.overrides.clear()
        assert await logins.refusal(issuer.token(CLUSTER)) == ""

    with_logins(issuer, scenario)


def test_malformed_oidc_claims_and_keys_cause_no_internal_error(issuer: OidcIssuer) -> None:
    random, now = Random(1), int(time.time())

    async def scenario(logins: Logins) -> None:
        keys = issuer.document("/keys", "")
        for _ in range(60):
            await logins.refusal(
                issuer.token(CLUSTER, **odd_json(random, {**JOB, "exp": now + 60, "nbf": now, "aud": [CLUSTER]}))
            )
        for _ in range(20):
            issuer.overrides["/keys"] = odd_json(random, keys)
            assert await logins.refusal(OidcIssuer(issuer.url).token(CLUSTER))

    with_logins(issuer, scenario)
