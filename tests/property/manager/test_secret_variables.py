"""Values are planted in an encrypted `.env`, and must be in nothing that a manager stores or answers."""

from __future__ import annotations

import json
import random

import pytest

from stackd.api.control.environment_keys import ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest
from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.base.errors import StackdError
from tests.property.manager.posted_output_support import MISUSES, PLANTED, USES, a_secret
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import STOPS, PlannedSource, app
from tests.support.builders.variables import IDENTITY, encrypted

KEYS = ("environment", "command", "entrypoint", "healthcheck", "secrets")


async def a_source(manager) -> PlannedSource:
    source = await PlannedSource(manager).add()
    await manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(identity=IDENTITY), ANN)
    return source


@pytest.mark.parametrize("seed", range(8))
def test_planted_value_is_only_in_a_sealed_secret_of_its_users(seed: int) -> None:
    rng = random.Random(seed)
    web = {"image": "app:1"} | {key: rng.choice(USES[key]) for key in rng.sample(KEYS, rng.choice([1, 2, 5]))}
    other = {"image": "app:1", "environment": ["OTHER"]}

    def commit(value: str, **keys):
        stack = {"services": {"web": web | keys, "other": other}, "secrets": {"key": {"environment": "PW"}}}
        return {"shop.yaml": json.dumps(stack), ".env.enc": encrypted(f"PW='{value}'\nOTHER=zq000").decode()}

    async def story(manager) -> None:
        source = await a_source(manager)
        await source.push(commit(a_secret(rng)))
        value = a_secret(rng)
        source.commit(commit(value))
        plan = await source.plan()
        assert [service.name for service in plan.services if service.action != "unchanged"] == ["shop_web"]
        await source.push({})
        view = manager.view
        refs = view.specs[view.service_named("shop_web").spec].spec.container.secrets
        assert {manager.key.open_blob(view.blobs[ref.digest].data, ref.digest) for ref in refs} == {value.encode()}
        said = [repr(plan)]
        for broken in (commit(value, **rng.choice(MISUSES)), commit(f"{value}' {value}")):
            source.commit(broken | {".stackd.yaml": None})
            skipping = await source.plan()
            assert skipping.skipped == ("shop",)
            with pytest.raises(StackdError) as caught:
                await source.sync()
            said += [repr(skipping), repr(vars(caught.value))]
            source.commit(STOPS)
            for action in (source.plan, source.sync):
                with pytest.raises(StackdError) as caught:
                    await action()
                said.append(repr(vars(caught.value)))
        said += [entry.data.decode("latin-1") for entry in manager.log.entries]
        assert not PLANTED.search("\n".join(said))

    play(story)


def test_file_of_an_environment_opens_only_for_a_bound_source() -> None:
    async def story(manager) -> None:
        source = await a_source(manager)
        (key,) = (await manager.calls.call(ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest(name="live"), ANN)).items
        data = encrypted("PW=x", recipient=key.keys[0].recipient)
        source.commit({"shop.yaml": app(more="environment: [PW]"), ".env.enc": data.decode()} | STOPS)
        with pytest.raises(StackdError, match="source main is not bound"):
            await source.plan()

    play(story)


def test_plan_hides_the_plain_value_that_an_encrypted_one_replaces() -> None:
    async def story(manager) -> None:
        source = await a_source(manager)
        await source.push({"shop.yaml": app(more="environment: {A: $X}, command: run $X"), ".env": "X=zq000"})
        source.commit({".env": None, ".env.enc": encrypted("X=zq000").decode()})
        text = "\n".join((await source.plan()).outline)
        assert "environment.A: (hidden) -> ${X@.env.enc}" in text
        assert not PLANTED.search(text)

    play(story)
