"""A browser's requests on their way through an entry node's relay to a manager, with stored sign-ins."""

from __future__ import annotations

import asyncio
import json

import pytest
from msgspec.structs import replace

from stackd.api.control.service import WHO
from stackd.api.control.sign_ins import CREATE_SIGN_IN, REVOKE_SIGN_INS, SIGN_INS, CreateSignInRequest, SignInsRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import RpcRouter
from stackd.base.errors import NotFound, Refused, Unavailable
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import encode
from stackd.base.time import MINUTE
from stackd.daemon.roles.dashboard_backend import DashboardBackend
from stackd.daemon.roles.dashboard_relay import DashboardRelay
from stackd.daemon.roles.dashboard_sessions import DashboardManager, StoredSessions
from stackd.engine.admit.inputs import PutUser, RaiseLevel, RemoveUser, UpdateCluster
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, Role, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.http.messages import HttpError, Request, RequestHead
from stackd.manager.auth.authorization import Authorizer
from tests.support.builders.live_manager import NODE, play
from tests.support.simulator.stacks import a_service, a_stack

HOST = "ui.example.test"
ROOT = Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name="root"))


def user(name, role=UserRole.DEPLOYER, **fields):
    return Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name=name), role=role, **fields)


class Scene:
    """One browser, and two managers with the same state. Each request meets a new backend, as after a restart."""

    def __init__(self, live):
        self.live, self.has_leader, self.cookie = live, True, ""
        self.sent, self.fails = [], lambda manager, request: False
        access = Authorizer(lambda: live.view)
        live.writer.listen(access.notice)
        self.calls = RpcRouter(live.handlers, access=access, leader=self._leader)
        self.manager = DashboardManager(
            calls=lambda: self.calls, writer=lambda: live.writer, node_id=lambda: NODE, has_leader=lambda: self.has_leader
        )
        self._relay = DashboardRelay(self)

    def _leader(self):
        if not self.has_leader:
            raise Unavailable("manager.no_leader", "no leader")

    def managers(self):
        return "east", "west"

    def send(self, manager, request):
        self.sent.append(f"{request.method} {manager}")
        if self.fails(manager, request):
            raise Unavailable("api.manager.unreachable", "down")
        return DashboardBackend(self.manager).relay(request, ROOT)

    async def request(self, line="GET /page/", body="", **headers):
        usual = {"host": HOST, "origin": f"https://{HOST}", "x_forwarded_proto": "https", "cookie": self.cookie}
        named, unread = {name.replace("_", "-"): value for name, value in (usual | headers).items()}, [b"", body.encode()]

        async def read():
            return unread.pop()

        try:
            return await self._relay(Request(RequestHead(*line.split(), "", named, b""), "", b"", read))
        except HttpError as error:
            return error.response

    async def status(self, *arguments, **headers):
        return (await self.request(*arguments, **headers)).status

    async def code(self, caller=ROOT, name="ann"):
        link = await self.calls.call(CREATE_SIGN_IN, CreateSignInRequest(user=name, stay_seconds=120), caller)
        return link.url.removeprefix(f"https://{HOST}/#")

    async def sign_in(self, code=""):
        response = await self.request("POST /enter", code or await self.code(), x_real_ip="192.0.2.7")
        self.cookie = response.headers["Set-Cookie"].partition(";")[0]

    async def watch(self):
        """Return the signed-in user and the first state of a new stream."""
        body = (await self.request("GET /page/watch")).body
        first, state = [json.loads((await anext(body)).partition(b"data: ")[2]) for _ in range(2)]
        await body.aclose()
        return first["me"], state

    async def sign_out(self, **headers):
        me, _ = await self.watch()
        return await self.request("POST /page/sign-out", x_stackd_csrf=me["csrf"], **headers)

    async def put_user(self, name="ann", role=UserRole.DEPLOYER, **fields):
        await self.live.submit(PutUser(name=name, role=role, principal=SYSTEM, **fields))


def signed_in(story):
    """Turn a coroutine into a test that starts with Ann signed in."""

    async def main(live):
        scene, node = Scene(live), live.registration()
        await live.submit(replace(node, node=replace(node.node, role=Role.MANAGER)))
        await live.submit(RaiseLevel(level=FEATURE_LEVEL), UpdateCluster(principal=SYSTEM, dashboard=HOST, name="production"))
        await scene.put_user()
        await scene.sign_in()
        await story(scene)

    return lambda: play(main, node=False)


@signed_in
async def test_only_digests_are_stored_and_requests_write_nothing(scene):
    code = await scene.code()
    index, stored = scene.live.writer.applied.index, encode(list(scene.live.view.sign_ins.values()))
    assert not any(token.partition(".")[2].encode() in stored for token in (code, scene.cookie))
    assert await scene.status() == 200
    for wrong in (f"__Host-stackd={code}", scene.cookie[:-1], f"\xa0{scene.cookie}", scene.cookie.removeprefix("__Host-")):
        assert await scene.status(cookie=wrong) == 403
    for wrong in ("", "é.é", code[:-1], scene.cookie.partition("=")[2]):
        assert await scene.status("POST /enter", wrong) == 403
    assert scene.live.writer.applied.index == index
    assert sorted(await asyncio.gather(*(scene.status("POST /enter", code) for _ in range(2)))) == [200, 403]


@signed_in
async def test_sibling_host_and_plain_http_are_refused(scene):
    assert await scene.status(x_forwarded_proto="http") == 503
    assert await scene.status(sec_fetch_site="same-site", sec_fetch_dest="document") == 200
    assert await scene.status(sec_fetch_site="same-site", sec_fetch_dest="iframe") == 403
    assert await scene.status("GET /page/watch", sec_fetch_site="same-site", sec_fetch_dest="document") == 403
    for origin in ("https://shop.example.test", f"https://{HOST}:8443", f"http://{HOST}", "null"):
        assert (await scene.sign_out(origin=origin)).status == 403
        assert await scene.status("POST /enter", await scene.code(), origin=origin) == 403


@signed_in
async def test_sign_out_revocation_and_removal_end_the_session_and_its_stream_at_once(scene):
    async def replace_user():
        await scene.live.submit(
            RemoveUser(name="ann", principal=SYSTEM), PutUser(name="ann", role=UserRole.ADMIN, principal=SYSTEM)
        )

    async def follow():
        return [event async for event in (await scene.request("GET /page/watch")).body]

    for end in (scene.sign_out, lambda: scene.calls.call(REVOKE_SIGN_INS, SignInsRequest(user="ann"), ROOT), replace_user):
        await scene.sign_in()
        on_lagging_manager = StoredSessions(scene.manager).find(scene.cookie.partition("=")[2])
        following = asyncio.create_task(follow())
        await asyncio.sleep(2)
        assert not following.done()
        await end()
        await asyncio.wait_for(following, 0.1)
        assert await scene.status() == 403
        with pytest.raises(Refused, match="revoked"):
            await on_lagging_manager.call(WHO, Empty())


@signed_in
async def test_invited_session_follows_the_role_until_it_expires(scene):
    for role in UserRole:
        await scene.put_user(role=role)
        assert (await scene.watch())[0]["role"] == role.value
    await asyncio.sleep(121)
    assert await scene.status() == 403
    assert not (await scene.calls.call(SIGN_INS, SignInsRequest(), ROOT)).items


@signed_in
async def test_own_session_has_no_more_rights_or_time_than_the_certificate(scene):
    for field in ("expires_at", "forwarded_expiry"):
        await scene.sign_in(await scene.code(user("ann", UserRole.VIEWER, **{field: scene.live.writer.now + MINUTE}), ""))
        assert (await scene.watch())[0]["role"] == "viewer"
        await asyncio.sleep(61)
        assert await scene.status() == 403
    with pytest.raises(Refused, match="not a cluster user"):
        await scene.code(ROOT, "")


@signed_in
async def test_only_an_admin_invites_or_touches_the_sign_ins_of_others(scene):
    await scene.put_user("ben")
    (anns,) = (await scene.calls.call(SIGN_INS, SignInsRequest(), user("ann"))).items
    assert (anns.user, anns.address, anns.created_by) == ("ann", "192.0.2.7", "local-user:root")
    for name in ("ann", "ben"):
        with pytest.raises(Refused, match="needs admin"):
            await scene.code(user("ben"), name)
    for method in (SIGN_INS, REVOKE_SIGN_INS):
        assert not (await scene.calls.call(method, SignInsRequest(), user("ben"))).items
        for request, error in ((SignInsRequest(user="ann"), Refused), (SignInsRequest(ids=(anns.id,)), NotFound)):
            with pytest.raises(error):
                await scene.calls.call(method, request, user("ben"))
    assert await scene.status() == 200


@signed_in
async def test_without_a_leader_the_last_state_is_shown_within_the_users_limit(scene):
    await scene.live.apply(a_stack("shop", a_service()), a_stack("blog", a_service()))
    await scene.put_user(limit=StackLimit(stacks=("shop",)))
    scene.has_leader = False
    _, state = await scene.watch()
    assert "no leader; this is the last state" in state["lost"]
    assert ("shop" in str(state), "blog" in str(state)) == (True, False)
    assert [(one["cluster_name"], one["leader"], one["health"]) for one in state["clusters"]] == [
        ("production", "", "degraded")
    ]


@signed_in
async def test_without_a_leader_a_link_is_kept_and_sign_out_says_that_it_revoked_nothing(scene):
    code, scene.has_leader = await scene.code(), False
    assert await scene.status("POST /enter", code) == 503
    response = await scene.sign_out()
    assert (response.status, b"not revoked" in response.body, "Max-Age=0" in response.headers["Set-Cookie"]) == (
        503,
        True,
        True,
    )
    scene.has_leader = True
    assert await scene.status("POST /enter", code) == 200


@signed_in
async def test_relay_avoids_a_failed_manager_and_never_repeats_a_change(scene):
    scene.sent, scene.fails = [], lambda manager, request: manager == "east" or request.method == "POST"
    assert (await scene.status("POST /enter"), await scene.status()) == (502, 200)
    assert scene.sent == ["HEAD east", "HEAD west", "POST west", "GET west"]
    scene.fails = lambda manager, request: True
    assert await scene.status() == 503
