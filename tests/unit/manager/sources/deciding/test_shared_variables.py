"""A change of a shared variable reaches only its users, and its file is decrypted once, with the source's own key."""

from unittest import mock

import pytest
from msgspec.structs import replace

from stackd.api.control.environment_keys import ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest
from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import PutSource
from stackd.engine.state.sources.previews import preview_source
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.source_previews import PreviewSettings
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor
from stackd.manager.deploy.variable_values import VariableValues
from stackd.redaction.plan_entries import format_place
from stackd.redaction.plan_words import key_in_words
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.variables import encrypted
from tests.unit.manager.deploy.sops_support import key_of

STACKS = {
    ".stackd.yaml": "variables: [common.env, secrets.env.enc]",
    "blog/compose.yaml": app(more="environment: [DOMAIN]") + "  cron: {image: 'app:1'}\n",
    "shop/compose.yaml": app(more="environment: {KEY: '${TOKEN}'}"),
    "mail/compose.yaml": app(more="environment: {KEY: '${PASSWORD}'}"),
}


def shared(key, domain="a.test", token="one"):
    secrets = encrypted(f"TOKEN={token}\nPASSWORD=same\n", recipient=key).decode()
    return {"common.env": f"DOMAIN={domain}\n", "secrets.env.enc": secrets}


@pytest.mark.parametrize(
    ("change", "service", "file"),
    [({"domain": "b.test"}, "blog_web", "with common.env"), ({"token": "two"}, "shop_web", "TOKEN in /secrets.env.enc")],
)
def test_a_new_value_replaces_only_its_users_and_the_plan_names_its_file(change, service, file):
    async def story(manager):
        source, key = await PlannedSource(manager).add(), await key_of(manager)
        await source.push(STACKS | shared(key))
        before = {task.id for task in manager.view.tasks.values()}
        source.commit(shared(key, **change))
        (changed,) = (planned for planned in (await source.plan()).services if planned.entries)
        (entry,) = changed.entries
        said = f"{key_in_words(entry.field)} {format_place(entry)}"
        assert (changed.name, file in said, said.count(".env")) == (service, True, 1)
        await source.push({})
        new = (task for task in manager.view.tasks.values() if task.id not in before)
        assert [manager.view.services[task.service_id].name for task in new] == [service]

    play(story)


def test_a_file_is_opened_once_for_all_stacks():
    async def story(manager):
        source, key = await PlannedSource(manager).add(), await key_of(manager)
        source.commit(STACKS | shared(key))
        specs = [stack.spec for stack in (await source.snapshot()).stacks]
        with mock.patch.object(VariableValues, "_open", autospec=True, side_effect=VariableValues._open) as opens:
            plain = SopsDecryptor(lambda: manager.view, manager.key).decrypt(specs, KeyUser("main"))
        assert (opens.call_count, [secret.data for spec in plain for secret in spec.secrets]) == (1, [b"same", b"one"])

    play(story)


def test_a_preview_needs_values_for_its_own_key():
    async def story(manager):
        await PlannedSource(manager).add()
        added = await manager.calls.call(ADD_ENVIRONMENT_KEY, AddEnvironmentKeyRequest(name="previews"), ANN)
        previews = PreviewSettings(hosts=("pr-{number}.example.org",), key="previews")
        row = preview_source(replace(manager.view.sources["main"], previews=previews), 7, "refs/heads/x", "abcde7")
        await manager.writer.execute(PutSource(source=row, principal=SYSTEM, with_credentials=True))
        branch = PlannedSource(manager, row.name)
        branch.variables = row.preview_of.variables
        settings = STACKS[".stackd.yaml"] + "\nenvironments:\n  preview:\n"
        files = {".stackd.yaml": settings, "shop/compose.yaml": STACKS["shop/compose.yaml"]}
        with pytest.raises(StackdError, match="a preview has only the key previews"):
            await branch.push(files | shared(await key_of(manager)))
        own = encrypted("TOKEN=preview\n", recipient=added.items[0].keys[0].recipient).decode()
        await branch.push({".stackd.yaml": settings + "    variables: p.env.enc\n", "p.env.enc": own})
        assert manager.running_tasks("shop-pr-7_web") == 1

    play(story)
