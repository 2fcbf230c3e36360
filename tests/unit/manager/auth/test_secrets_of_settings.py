"""Only admins change or remove a secret that the cluster's settings use."""

import pytest

from stackd.api.control import service as control
from stackd.api.control.objects import (
    CREATE_SECRET,
    REMOVE_OBJECT,
    SECRETS,
    UPDATE_CONTENT,
    ContentRequest,
    FileRequest,
    RemoveRequest,
)
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.cli.render.objects import secret_table
from stackd.engine.admit.inputs import PutSource, PutUser, RaiseLevel, UpdateCluster
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, Acme, SourceKind, UserRole
from stackd.manager.core.reply import accepted
from stackd.spec.stack import ExternalKind
from tests.support.builders.live_manager import ANN, play
from tests.unit.manager.auth.source_secrets_support import DEPLOYER, adopt, using_key
from tests.unit.manager.auth.stack_limits_support import docker

NAME = "shop_key"
CREATE = CREATE_SECRET, FileRequest(name=NAME, data=b"first")
UPDATE = UPDATE_CONTENT, ContentRequest(kind=ExternalKind.SECRET, name=NAME, data=b"other")
REMOVE = REMOVE_OBJECT, RemoveRequest(kind=ExternalKind.SECRET, name=NAME)
NOTIFY = UpdateCluster(principal=SYSTEM, notify=(NAME,))


async def start(live):
    await live.submit(RaiseLevel(level=FEATURE_LEVEL))
    await live.submit(PutUser(name="dev", role=UserRole.DEPLOYER, principal=SYSTEM))
    await live.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="/repo"), principal=SYSTEM))


def refused():
    return pytest.raises(StackdError, match="only an admin may change or remove the secret")


@pytest.mark.parametrize(
    ("setting", "change"),
    [
        ("notify", {"notify": (NAME,)}),
        (
            "acme.dns_secret",
            {"acme": Acme(email="a@b.test", directory="https://ca.test", dns_provider="route53", dns_secret=NAME)},
        ),
    ],
)
def test_deployer_cannot_update_remove_or_recreate_it_and_the_listing_says_why(setting, change):
    async def story(live):
        await start(live)
        await live.calls.call(*CREATE, DEPLOYER)
        await live.submit(UpdateCluster(principal=SYSTEM, **change))
        before = live.view.secrets.get(NAME)
        for call in (UPDATE, REMOVE, docker("DELETE", f"secrets/{NAME}")):
            with refused():
                await live.calls.call(*call, DEPLOYER)
        assert live.view.secrets.get(NAME) == before
        listed = (await live.calls.call(SECRETS, Empty(), DEPLOYER)).items
        assert f"cluster setting {setting}" in secret_table(listed, live.view.now, wide=False)

        await live.calls.call(*UPDATE, ANN)
        await live.calls.call(*REMOVE, ANN)
        for call in (CREATE, adopt(using_key("shop", b"mine"))):
            with refused():
                await live.calls.call(*call, DEPLOYER)
        with refused():
            accepted(await live.deploy_from_source(using_key("shop", b"mine")))

    play(story)


def test_deployer_can_release_the_stack_that_defines_it_but_not_change_or_remove_it():
    async def story(live):
        await start(live)
        await live.calls.call(*adopt(using_key("shop", b"first")), DEPLOYER)
        await live.submit(NOTIFY)
        assert (await live.calls.call(*adopt(using_key("shop", b"first", image="app:2")), DEPLOYER)).changed
        with refused():
            await live.calls.call(*adopt(using_key("shop", b"other")), DEPLOYER)
        with refused():
            await live.calls.call(control.REMOVE_STACK, control.NameRequest(name="shop"), DEPLOYER)

    play(story)


def test_source_can_rotate_its_own_secret_that_an_admin_has_chosen():
    async def story(live):
        await start(live)
        await live.deploy_from_source(using_key("shop", b"first"))
        await live.submit(NOTIFY)
        before = live.view.secrets.get(NAME).digest
        await live.deploy_from_source(using_key("shop", b"other"))
        assert live.view.secrets.get(NAME).digest != before

    play(story)
