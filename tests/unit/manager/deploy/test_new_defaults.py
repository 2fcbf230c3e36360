"""The first `apply` after an upgrade brings new defaults, but replaces no task and changes no variable of a database."""

from __future__ import annotations

import asyncio
from unittest.mock import patch

import pytest

from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.api.control.service import APPLY, ApplyRequest
from stackd.base.errors import StackdError
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.spec import load
from tests.support.builders.variables import IDENTITY, encrypted_earlier

SHOP = """\
name: shop
services:
  web: {image: "web:1", healthcheck: {test: [CMD, "true"]}}
  db: {image: "db:1", environment: {URL: "db://${PASSWORD:-one}@db"}, volumes: ["data:/data"]}
  migrate: {image: "web:1", deploy: {mode: replicated-job}}
volumes: {data: {}}
"""


async def apply_without_defaults(manager) -> set[str]:
    await manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(identity=IDENTITY), ANN)
    with patch("stackd.spec.defaults.with_chosen_defaults", lambda document, _around: document):
        await manager.apply(load(SHOP, files={}).spec)
    await asyncio.sleep(30)
    return set(manager.view.tasks.keys())


def with_encrypted_password(password: str):
    return load(SHOP, files={".env.enc": encrypted_earlier(f"PASSWORD={password}\n")}).spec


def test_apply_of_unchanged_files_brings_the_settings_and_starts_no_task():
    async def story(manager):
        tasks = await apply_without_defaults(manager)
        assert (await manager.apply(load(SHOP, files={}).spec)).changed
        await asyncio.sleep(60)
        assert all(service.settings.returns_with_release for service in manager.view.services.values())
        assert set(manager.view.tasks.keys()) == tasks
        assert not (await manager.apply(load(SHOP, files={}).spec)).changed

    play(story)


def test_encrypted_file_that_was_ignored_changes_a_databases_variable_only_with_consent():
    async def story(manager):
        await apply_without_defaults(manager)
        stack = with_encrypted_password("two")
        assert (await manager.plan(stack)).refused
        with pytest.raises(StackdError, match="shop_db has data, and its variable URL would change"):
            await manager.apply(stack)
        request = ApplyRequest(stacks=(stack,), files=("shop.yaml",), accepted_variables=("URL",))
        assert (await manager.calls.call(APPLY, request, ANN)).changed

    play(story)


def test_encrypting_the_running_value_or_changing_it_later_needs_no_consent():
    async def story(manager):
        await apply_without_defaults(manager)
        assert (await manager.apply(with_encrypted_password("one"))).changed
        assert (await manager.apply(with_encrypted_password("two"))).changed

    play(story)
