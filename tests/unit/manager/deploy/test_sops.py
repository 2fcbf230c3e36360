"""Tests of SOPS-encrypted secrets, which only the leader decrypts and which are never stored in plaintext."""

from __future__ import annotations

import pytest

from stackd.api.control.file_keys import FILE_KEYS, OPEN_FILE_KEY, OpenFileKeyRequest
from stackd.api.control.service import PLAN, PlanRequest
from stackd.api.rpc.method import Empty
from stackd.base.errors import Refused, StackdError
from stackd.base.time import HOUR
from stackd.security import age
from stackd.security.sops.file import EncryptedFile, encrypt
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.builders.spec import load
from tests.unit.manager.deploy.sops_support import CONTENT, NOW, a_secretive_stack, content, key_of


def test_sops_secret_is_decrypted_and_never_logged_in_plaintext() -> None:
    async def story(manager: LiveManager) -> None:
        data = encrypt(CONTENT, "db.yaml", [await key_of(manager)], NOW)
        planned = await manager.plan(a_secretive_stack(data))
        await manager.apply(a_secretive_stack(data))
        assert content(manager) == CONTENT
        assert b"correct horse" not in b"".join(entry.data for entry in manager.log.entries)
        assert "correct horse" not in repr(planned)
        assert not (await manager.apply(a_secretive_stack(data))).changed
        again = encrypt(CONTENT, "db.yaml", [await key_of(manager)], NOW)
        assert not (await manager.apply(a_secretive_stack(again))).changed, "the same content is the same secret"

    play(story)


def test_single_value_of_a_sops_file_can_be_a_secret() -> None:
    async def story(manager: LiveManager) -> None:
        data = encrypt(CONTENT, "db.yaml", [await key_of(manager)], NOW)
        await manager.apply(a_secretive_stack(data, "db.yaml#password"))
        assert content(manager) == b"correct horse"
        with pytest.raises(StackdError, match='no scalar value "pasword"') as caught:
            await manager.apply(a_secretive_stack(data, "db.yaml#pasword"))
        assert caught.value.hint == 'did you mean "password"?'
        assert content(manager) == b"correct horse"

    play(story)


def test_tampered_sops_file_is_refused_with_its_position() -> None:
    async def story(manager: LiveManager) -> None:
        data = encrypt(CONTENT, "db.yaml", [await key_of(manager)], NOW)
        await manager.apply(a_secretive_stack(data))
        lines = data.splitlines(keepends=True)
        for damaged, code, line in (
            (b"".join((lines[0], *lines[2:])), "secret.file.changed", 0),
            (lines[0] + lines[1].replace(b"port", b"gate") + b"".join(lines[2:]), "secret.file.changed", 2),
            (b"".join(lines[:2]), "secret.file.damaged", 0),
        ):
            with pytest.raises(StackdError) as caught:
                await manager.apply(a_secretive_stack(damaged, "sub/db.yaml"))
            assert caught.value.code == code
            assert caught.value.position is not None
            assert (caught.value.position.file, caught.value.position.line) == ("sub/db.yaml", line)
        assert content(manager) == CONTENT

    play(story)


def test_sops_file_for_an_unknown_key_is_refused_and_names_the_recipient() -> None:
    async def story(manager: LiveManager) -> None:
        mine = age.new_identity()
        data = encrypt(CONTENT, "db.yaml", [age.recipient_of(mine)], NOW)
        for said in ("no decryption key yet", "a different key"):
            with pytest.raises(StackdError, match=f"{age.recipient_of(mine)}: .*{said}") as caught:
                await manager.apply(a_secretive_stack(data))
            assert caught.value.code == "secret.file.no_key"
            await key_of(manager)
        assert await key_of(manager, identity=mine) == age.recipient_of(mine)
        await manager.apply(a_secretive_stack(data))
        assert content(manager) == CONTENT

    play(story)


def test_sops_key_is_created_once_and_old_keys_still_decrypt_after_rotation() -> None:
    async def story(manager: LiveManager) -> None:
        assert (await manager.calls.call(FILE_KEYS, Empty(), ANN)).items == ()
        first = await key_of(manager, only_first=True)
        assert await key_of(manager, only_first=True) == first
        data = encrypt(CONTENT, "db.yaml", [first], NOW)
        second = await key_of(manager)
        assert [key.recipient for key in (await manager.calls.call(FILE_KEYS, Empty(), ANN)).items] == [second, first]
        await manager.apply(a_secretive_stack(data))
        assert content(manager) == CONTENT
        assert not any(b"AGE-SECRET" in entry.data for entry in manager.log.entries)

    play(story)


def test_cluster_returns_a_sops_files_data_key_only_if_it_has_the_age_key() -> None:
    async def story(manager: LiveManager) -> None:
        data = encrypt(CONTENT, "db.yaml", [await key_of(manager)], NOW)
        file = EncryptedFile(data, "db.yaml")
        answer = await manager.calls.call(OPEN_FILE_KEY, OpenFileKeyRequest(messages=file.metadata.encrypted_keys), ANN)
        assert file.open(answer.key).content == CONTENT
        assert str(answer.key) not in repr(answer)
        strange = age.encrypt(b"x" * 32, age.recipient_of(age.new_identity()))
        with pytest.raises(Refused) as caught:
            await manager.calls.call(OPEN_FILE_KEY, OpenFileKeyRequest(messages=(strange,)), ANN)
        assert caught.value.code == "secret.file.no_key"

    play(story)


def test_new_leader_can_decrypt_sops_files_for_the_clusters_key() -> None:
    first, found = LiveManager(), []

    async def make(manager: LiveManager) -> None:
        found.append(await key_of(manager))

    async def use(manager: LiveManager) -> None:
        await manager.apply(a_secretive_stack(encrypt(CONTENT, "db.yaml", found, NOW)))
        assert content(manager) == CONTENT

    play(make, manager=first)
    play(use, manager=LiveManager(first.log))


def test_plan_warns_about_likely_mistakes_in_an_encrypted_env_file_only() -> None:
    async def story(manager: LiveManager) -> None:
        data = encrypt(b'A=plain\nB="correct horse"\n', "app.env", [await key_of(manager)], NOW)
        assert (await manager.plan(a_secretive_stack(data, "app.env"))).warnings == ()
        stack = load(
            "{services: {web: {image: web, env_file: app.env}}, x-stackd: {env_file: docker}}", files={"app.env": data}
        ).spec
        (warning,) = (await manager.plan(stack)).warnings
        assert warning.message == "shop/app.env:2:1: the quotes become part of the value of B"

    play(story)


def test_mounted_env_file_has_its_line_breaks_while_an_env_file_has_a_line_for_each_value() -> None:
    text = b"KEY='a\nb'\nJSON='a\\nb'\n"
    stack = """
    services: {web: {image: app, env_file: .env.live, secrets: [file]}}
    secrets: {file: {file: .env.live}}
    x-stackd: {env_file: docker}
    """

    async def story(manager: LiveManager) -> None:
        data = encrypt(text, ".env.live", [await key_of(manager)], NOW)
        await manager.apply(load(stack, files={".env.live": data}).spec)
        digests = [secret.digest for secret in sorted(manager.view.secrets.values(), key=lambda secret: secret.name)]
        variables, mounted = (manager.key.open_blob(manager.view.blobs.get(digest).data, digest) for digest in digests)
        assert mounted == text
        assert b'KEY="a\\nb"\n' in variables

    play(story)


def test_preview_without_an_environment_is_told_what_it_inherits() -> None:
    async def story(manager: LiveManager) -> None:
        stack = a_secretive_stack(encrypt(CONTENT, "db.yaml", [await key_of(manager)], NOW))
        plan = await manager.calls.call(PLAN, PlanRequest(stacks=(stack,), files=("shop.yaml",), preview_ns=HOUR), ANN)
        assert "the preview shop inherits encrypted values from db.yaml: password" in str(plan.warnings)

    play(story)
