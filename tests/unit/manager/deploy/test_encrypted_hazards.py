"""The hazards of encrypted files stop a change too, and no message quotes their content."""

import pytest

from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.base.errors import StackdError
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.spec import load
from tests.support.builders.variables import IDENTITY, encrypted, encrypted_earlier

WITH_VARIABLE = "name: shop\n" + app(more="environment: {PASSWORD: '${PASSWORD}'}")


def with_env_file(content: str, rest: str = ""):
    return load("name: shop\n" + app(more="env_file: web.env") + rest, files={"web.env": encrypted_earlier(content)}).spec


async def add_key(manager):
    await manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(identity=IDENTITY), ANN)


def test_password_that_a_dollar_sign_would_cut_short_stops_apply():
    async def story(manager):
        await add_key(manager)
        with pytest.raises(StackdError, match="in the value of PASSWORD starts a variable") as refusal:
            await manager.apply(load(WITH_VARIABLE, files={".env.enc": encrypted("PASSWORD=Xk3$mQ9\n")}).spec)
        assert "mQ9" not in repr(vars(refusal.value))
        quoted = encrypted("PASSWORD='Xk3$mQ9'\nUNUSED=a$b\n")
        assert (await manager.apply(load(WITH_VARIABLE, files={".env.enc": quoted}).spec)).changed

    play(story)


def test_source_is_stopped_in_the_same_way_unless_the_value_is_the_deployed_one():
    async def story(manager):
        await add_key(manager)
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": WITH_VARIABLE, ".env.enc": encrypted("PASSWORD=Xk3\n").decode()})
        await source.push({".env.enc": encrypted("PASSWORD=Xk3$mQ9\n").decode()})
        with pytest.raises(StackdError, match="in the value of PASSWORD starts a variable"):
            await source.push({".env.enc": encrypted("PASSWORD=new$mQ9\n").decode()})

    play(story)


def test_quotes_stop_a_change_only_in_a_new_line_and_without_a_syntax():
    async def story(manager):
        await add_key(manager)
        with pytest.raises(StackdError, match="Swarm takes the value of A literally"):
            await manager.apply(with_env_file('A="one"\n'))
        await manager.apply(with_env_file('A="one"\n', "x-stackd: {env_file: docker}"))
        assert (await manager.apply(with_env_file('A="one"\nB=two\n'))).changed
        with pytest.raises(StackdError, match="Swarm takes the value of B literally"):
            await manager.apply(with_env_file('A="one"\nB="two"\n'))

    play(story)
