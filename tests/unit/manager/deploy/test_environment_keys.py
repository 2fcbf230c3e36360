"""Files that are encrypted for an environment can be used only by the sources and users that are bound to its key."""

from __future__ import annotations

import pytest

from stackd.api.control.environment_keys import (
    ADD_ENVIRONMENT_KEY,
    BIND_KEY,
    ENVIRONMENT_KEYS,
    AddEnvironmentKeyRequest,
    BindKeyRequest,
)
from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.api.control.service import APPLY, PLAN, ApplyRequest, PlanRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import PutUser, RemoveSource, RemoveUser
from stackd.engine.state.values import SYSTEM, Principal, PrincipalKind, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.security import age
from stackd.security.sops.file import encrypt
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.unit.manager.deploy.sops_support import CONTENT, NOW, a_secretive_stack, content, key_of


async def encrypted_files(manager) -> dict[str, bytes]:
    keys = {"cluster": await key_of(manager)}
    for name in ("staging", "production"):
        keys[name] = (
            (await manager.calls.call(ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest(name=name), ANN))
            .items[-1]
            .keys[0]
            .recipient
        )
    return {name: encrypt(CONTENT, "db.yaml", [key], NOW) for name, key in keys.items()}


@pytest.mark.parametrize(("method", "request_type"), [(APPLY, ApplyRequest), (PLAN, PlanRequest)])
@pytest.mark.parametrize("limit", [None, StackLimit(stacks=("shop",)), StackLimit(stacks=("shop",), decrypts=True)])
def test_user_can_use_only_the_keys_that_it_is_bound_to(limit, method, request_type) -> None:
    ci = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER, limit=limit)
    user = PutUser(name="ci", role=UserRole.DEPLOYER, principal=SYSTEM, limit=limit)
    shared = {"cluster"} if limit is None or limit.decrypts else set()

    async def story(manager) -> None:
        files = await encrypted_files(manager)

        async def usable(caller) -> set[str]:
            codes = {}
            for name, data in files.items():
                request = request_type(stacks=(a_secretive_stack(data),), files=("shop.yaml",), environment="production")
                try:
                    await manager.calls.call(method, request, caller)
                except StackdError as error:
                    codes[name] = error.code
            assert set(codes.values()) <= {"secret.file.no_key", "api.access.denied"}
            return files.keys() - codes.keys()

        await manager.submit(user)
        assert await usable(ANN) == set(files)  # which also fills the cache
        assert await usable(ci) == shared
        await manager.calls.call(BIND_KEY, BindKeyRequest(name="staging", users=("ci",)), ANN)
        await manager.calls.call(ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest(name="staging"), ANN)
        assert await usable(ci) == {*shared, "staging"}
        await manager.submit(RemoveUser(name="ci", principal=SYSTEM))
        await manager.submit(user)
        assert await usable(ci) == shared

    play(story)


def test_source_needs_a_binding_even_for_its_own_environment() -> None:
    async def story(manager) -> None:
        files, source = await encrypted_files(manager), await PlannedSource(manager).add(environment="staging")
        stack = app(more="secrets: [db]") + "secrets: {db: {file: db.yaml}}"
        source.commit({"shop/stack.yaml": stack, "shop/.env.staging": "", "shop/db.yaml": files["staging"].decode()})
        with pytest.raises(StackdError) as error:
            await source.sync()
        assert "stackd secret bind staging --source main" in error.value.hint
        await manager.calls.call(BIND_KEY, BindKeyRequest(name="staging", sources=("main",)), ANN)
        await source.sync()
        assert content(manager) == CONTENT
        with pytest.raises(StackdError, match="environment production"):
            await source.push({"shop/db.yaml": files["production"].decode()})
        await manager.submit(RemoveSource(name="main", principal=SYSTEM))
        assert not any(one.sources for one in (await manager.calls.call(ENVIRONMENT_KEYS, Empty(), ANN)).items)

    play(story)


def test_environment_key_cannot_become_the_clusters_key() -> None:
    request = AddEnvironmentKeyRequest(name="production", identity=age.new_identity())

    async def story(manager) -> None:
        await key_of(manager)
        await manager.calls.call(ADD_ENVIRONMENT_KEY, request, ANN)
        with pytest.raises(StackdError, match="environment production"):
            await manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(identity=request.identity), ANN)

    play(story)
