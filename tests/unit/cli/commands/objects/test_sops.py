"""Tests of `stackd secret keygen|encrypt|edit` on local files."""

from __future__ import annotations

import json
import os
import stat
import subprocess
from pathlib import Path

import pytest

from stackd.api.control.environment_keys import (
    ENVIRONMENT_KEYS,
    EnvironmentKeys,
    EnvironmentKeyView,
)
from stackd.api.control.file_keys import ADD_FILE_KEY, FILE_KEYS, OPEN_FILE_KEY, AddFileKeyRequest, FileKeys, OpenedFileKey
from stackd.api.views import FileKeyView
from stackd.base.errors import Refused, Unavailable
from stackd.security import age
from stackd.security.sops.file import EncryptedFile
from tests.support.fakes.cli_runner import CliRunner

CLUSTER, MINE = age.new_identity(), age.new_identity()
PLAIN = "db:\n  password: hunter2  # of the shop\n  port: 5432\n"


@pytest.fixture
def keeper(stackd: CliRunner, tmp_path: Path) -> CliRunner:
    """Return a CLI runner for a cluster that has an age key, and a user who has none."""
    keys = FileKeys(items=(FileKeyView(recipient=age.recipient_of(CLUSTER), created_at="2026-05-01T11:00:00.000Z"),))
    stackd.control.handlers[FILE_KEYS] = stackd.control.handlers[ADD_FILE_KEY] = lambda _: keys
    stackd.control.handlers[OPEN_FILE_KEY] = lambda asked: OpenedFileKey(key=age.decrypt(asked.messages, [CLUSTER]) or b"")
    stackd.control.handlers[ENVIRONMENT_KEYS] = lambda _: EnvironmentKeys(items=())
    stackd.environment |= {"HOME": str(tmp_path / "home"), "PATH": os.environ["PATH"]}
    return stackd


def an_editor(tmp_path: Path, script: str) -> str:
    """Create a fake editor that records the file's mode and path, then runs `script` on it."""
    path = tmp_path / "editor"
    path.write_text(f'#!/bin/sh\nls -l "$1" > {tmp_path}/seen; echo "$1" >> {tmp_path}/seen\n{script}\n')
    path.chmod(0o755)
    return str(path)


def opened(path: Path, identity: str = CLUSTER) -> str:
    file = EncryptedFile(path.read_bytes(), str(path))
    key = file.data_key([identity])
    assert key is not None
    return file.open(key).content.decode()


def test_secret_keygen_prints_the_public_key_and_creates_one_only_if_missing(keeper: CliRunner) -> None:
    key = age.recipient_of(CLUSTER)
    assert keeper("secret", "keygen").out == f"{key}\n"
    assert keeper("secret", "keygen", "--new").out == f"{key}\n"
    assert keeper.control.requests == [AddFileKeyRequest(only_first=True), AddFileKeyRequest()]
    assert keeper("secret", "keygen", "--show").out == f"{key}\n"
    assert keeper.control.requests[-1] is FILE_KEYS
    assert json.loads(keeper("secret", "keygen", "--show", "-o", "json").out)["items"][0]["recipient"] == key
    assert keeper("secret", "keygen", "--show", "--new").code == 64


def test_secret_keygen_show_without_a_key_fails_with_a_hint(keeper: CliRunner) -> None:
    keeper.control.handlers[FILE_KEYS] = lambda _: FileKeys(items=())
    ended = keeper("secret", "keygen", "--show")
    assert (ended.code, ended.out) == (3, "")
    assert "run `stackd secret keygen` to create an encryption key" in ended.err


def test_secret_keygen_imports_private_keys_from_a_file(keeper: CliRunner, tmp_path: Path) -> None:
    keys = tmp_path / "keys.txt"
    keys.write_text(f"# created: today\n# public key: {age.recipient_of(MINE)}\n{MINE}\n")
    assert keeper("secret", "keygen", "--import", str(keys)).code == 0
    assert keeper.control.requests == [AddFileKeyRequest(identity=MINE)]
    keys.write_text("nothing\n")
    ended = keeper("secret", "keygen", "--import", str(keys))
    assert (ended.code, "no age private key" in ended.err) == (1, True)


def test_secret_encrypt_encrypts_in_place_for_the_cluster_and_extra_recipients(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "db.yaml"
    file.write_text(PLAIN)
    file.chmod(0o640)
    ended = keeper("secret", "encrypt", str(file), "--for", age.recipient_of(MINE))
    assert ended.code == 0, ended.err
    assert "hunter2" not in file.read_text()
    assert opened(file) == opened(file, MINE) == PLAIN
    assert stat.S_IMODE(file.stat().st_mode) == 0o640
    assert [one.name for one in tmp_path.iterdir()] == ["db.yaml"]


def test_secret_encrypt_does_not_overwrite_a_sibling_file_with_a_dot_new_extension(keeper: CliRunner, tmp_path: Path) -> None:
    source, target = tmp_path / "db.yaml.new", tmp_path / "db.yaml"
    source.write_text(PLAIN)
    assert keeper("secret", "encrypt", str(source), "--to", str(target)).code == 0
    assert source.read_text() == opened(target) == PLAIN


def test_secret_encrypt_leaves_the_file_unchanged_on_error(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "db.yaml"
    file.write_text("- a\n- b\n")
    ended = keeper("secret", "encrypt", str(file))
    assert ended.code == 1
    assert f"{file}:1:1: error[secret.file.damaged]" in ended.err
    assert file.read_text() == "- a\n- b\n"


def test_secret_encrypt_takes_recipients_and_rules_from_sops_yaml(keeper: CliRunner, tmp_path: Path) -> None:
    (tmp_path / ".sops.yaml").write_text(
        f"""keys: [&me {age.recipient_of(MINE)}]
creation_rules:
  - path_regex: ^stacks/.*\\.yaml$
    encrypted_regex: ^password$
    key_groups: [{{age: [*me]}}]
  - path_regex: legacy
    pgp: ABCDEF
"""
    )
    keeper.control.failure = Unavailable("api.unreachable", "no cluster is needed")
    file = tmp_path / "stacks/shop/db.yaml"
    file.parent.mkdir(parents=True)
    file.write_text(PLAIN)
    assert keeper("secret", "encrypt", str(file)).code == 0
    assert "port: 5432" in file.read_text()
    assert opened(file, MINE) == PLAIN
    (tmp_path / "legacy.yaml").write_text(PLAIN)
    ended = keeper("secret", "encrypt", str(tmp_path / "legacy.yaml"))
    assert (ended.code, "uses pgp keys" in ended.err) == (1, True)


def test_secret_encrypt_reencrypts_only_when_the_recipients_change(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "db.yaml"
    file.write_text(PLAIN)
    keeper("secret", "encrypt", str(file))
    before = file.read_bytes()
    assert keeper("secret", "encrypt", str(file)).code == 0
    assert file.read_bytes() == before
    assert keeper("secret", "encrypt", str(file), "--for", age.recipient_of(MINE)).code == 0
    assert opened(file, MINE) == opened(file) == PLAIN
    keeper("secret", "encrypt", str(file))
    assert opened(file, MINE) == PLAIN, "existing recipients are kept"
    (tmp_path / ".sops.yaml").write_text(f"creation_rules: [{{age: {age.recipient_of(CLUSTER)}}}]")
    keeper("secret", "encrypt", str(file))
    assert EncryptedFile(file.read_bytes(), "db.yaml").data_key([MINE]) is None
    assert opened(file) == PLAIN


def test_secret_edit_keeps_the_ciphertext_of_unchanged_values(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "db.yaml"
    file.write_text(PLAIN)
    keeper("secret", "encrypt", str(file))
    before = file.read_text().splitlines()
    keeper.environment["EDITOR"] = an_editor(tmp_path, 'sed -i s/hunter2/hunter3/ "$1"')
    ended = keeper("secret", "edit", str(file))
    assert ended.code == 0, ended.err
    assert opened(file) == PLAIN.replace("hunter2", "hunter3")
    after = file.read_text().splitlines()
    assert sum(old != new for old, new in zip(before, after, strict=True)) == 2, "the value and the checksum"
    rights, path = (tmp_path / "seen").read_text().splitlines()
    assert rights.startswith("-rw-------")
    assert path.startswith("/dev/shm/")
    assert not Path(path).parent.exists()


def test_secret_edit_tells_a_deployer_how_to_get_a_key(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "db.env"
    file.write_text("A=1\n")
    keeper("secret", "encrypt", str(file))
    keeper.control.failure = Refused("api.access.denied", "ben has the role deployer")
    ended = keeper("secret", "edit", str(file))
    assert f"error[api.access.denied]: cannot open {file}" in ended.err
    assert f"`stackd secret encrypt {file} --for KEY`" in ended.err


def test_secret_edit_with_a_local_age_key_needs_no_cluster(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "db.env"
    file.write_text("A=1\n")
    keeper("secret", "encrypt", str(file), "--for", age.recipient_of(MINE))
    keeper.control.failure = Unavailable("api.unreachable", "no cluster is needed")
    keeper.environment |= {"EDITOR": an_editor(tmp_path, 'echo B=2 >> "$1"'), "SOPS_AGE_KEY": MINE}
    assert keeper("secret", "edit", str(file)).code == 0
    assert opened(file) == "A=1\nB=2\n"


def test_secret_edit_writes_nothing_without_changes_or_if_the_editor_fails(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "db.yaml"
    file.write_text(PLAIN)
    keeper("secret", "encrypt", str(file))
    before = file.read_bytes()
    for script, code in (("true", 0), ('echo x >> "$1"; exit 3', 1), ('echo "- : x" > "$1"', 1)):
        keeper.environment["EDITOR"] = an_editor(tmp_path, script)
        ended = keeper("secret", "edit", str(file))
        assert ended.code == code, ended.err
        assert file.read_bytes() == before
    keeper.environment["EDITOR"] = "/no/such/editor"
    assert "cannot start editor" in keeper("secret", "edit", str(file)).err


def test_secret_edit_creates_a_missing_file(keeper: CliRunner, tmp_path: Path) -> None:
    file = tmp_path / "new.yaml"
    keeper.environment["EDITOR"] = an_editor(tmp_path, 'echo "a: 1" > "$1"')
    assert keeper("secret", "edit", str(file)).code == 0
    assert opened(file) == "a: 1\n"


def test_secret_encrypt_leaves_the_file_alone_if_a_value_would_change(keeper: CliRunner, tmp_path: Path) -> None:
    path = tmp_path / "db.yaml"
    path.write_text("pin: 0123\nkey: 12e345\n")
    ended = keeper("secret", "encrypt", str(path))
    assert ended.code != 0
    assert (ended.err.count("error[secret.file.lossy]"), "12e345" in ended.err) == (2, False)
    assert path.read_text() == "pin: 0123\nkey: 12e345\n"


def test_secret_encrypt_warns_about_likely_mistakes_in_an_env_file(keeper: CliRunner, tmp_path: Path) -> None:
    path = tmp_path / "app.env"
    path.write_text('A="hunter2"\nB=hunter2 # old\nC=hunter\\n2\n')
    ended = keeper("secret", "encrypt", str(path))
    assert (ended.code, "hunter" in ended.err) == (0, False)
    for text in (":1:1: warning[spec.env_file.literal]: the quotes", "comment becomes part of the value of B", "line break"):
        assert text in ended.err


@pytest.mark.parametrize("command", ["secret create big", "config create big", "secret update big", "secret encrypt"])
def test_endless_file_is_refused_with_the_limit(keeper: CliRunner, command: str) -> None:
    ended = keeper(*command.split(), "/dev/zero")
    assert (ended.code, "larger than the limit" in ended.err) == (3, True)


def test_file_that_is_moved_to_an_environment_loses_the_clusters_key_for_good(keeper: CliRunner, tmp_path: Path) -> None:
    key = FileKeyView(recipient=age.recipient_of(MINE), created_at=None)
    keeper.control.handlers[ENVIRONMENT_KEYS] = lambda _: EnvironmentKeys(items=(EnvironmentKeyView(name="live", keys=(key,)),))
    (path := tmp_path / "db.yaml").write_text(PLAIN)
    for options in ((), ("--environment", "live"), ()):
        assert keeper("secret", "encrypt", str(path), *options).code == 0
    assert tuple(EncryptedFile(path.read_bytes(), "db.yaml").metadata.recipients) == (key.recipient,)
    assert "keygen --environment other" in keeper("secret", "encrypt", str(path), "--environment", "other").err


def test_file_of_an_environment_names_who_can_use_it(keeper: CliRunner, tmp_path: Path) -> None:
    key = FileKeyView(recipient=age.recipient_of(MINE), created_at=None)
    live = EnvironmentKeyView(name="live", keys=(key,), sources=("ops",), users=("ann",))
    other = EnvironmentKeyView(name="other", keys=(), users=("bob",))
    keeper.control.handlers[ENVIRONMENT_KEYS] = lambda _: EnvironmentKeys(items=(live, other))
    path = tmp_path / ".env.live"
    path.write_text("PW=hunter2\n")
    said = keeper("secret", "encrypt", str(path), "--environment", "live").err
    assert "It can be used by admins, source ops, user ann." in said


def test_encrypted_copy_keeps_only_the_listed_names_plain_and_remembers_them(keeper: CliRunner, tmp_path: Path) -> None:
    plain = tmp_path / ".env"
    copy = tmp_path / ".env.enc"
    text = 'export TAG=1\nTAGS="hunter2"\nPORT=80\n'
    plain.write_text(text)
    command = ("secret", "encrypt", str(plain), "--to", str(copy))
    assert 'did you mean "PORT"' in keeper(*command, "--plain", "PORTT").err
    assert not copy.exists()
    said = keeper(*command, "--plain", "TAG", "--for", age.recipient_of(MINE)).err
    assert "Every source and user that can deploy" in said
    assert "warning" not in said
    assert keeper("secret", "encrypt", str(copy), "--plain", "PORT").code == 0
    assert keeper(*command).code == 0
    assert opened(copy, MINE) == plain.read_text() == text
    keeper.environment["EDITOR"] = an_editor(tmp_path, 'echo NEW=hunter3 >> "$1"')
    assert keeper("secret", "edit", str(copy)).code == 0
    assert [line for line in copy.read_text().splitlines()[:4] if "ENC[" not in line] == ["export TAG=1", "PORT=80"]
    assert opened(copy) == f"{text}NEW=hunter3\n"


def test_dollar_that_would_shorten_a_password_is_reported_without_the_password(keeper: CliRunner, tmp_path: Path) -> None:
    (tmp_path / ".env").write_text("PW=my$hunter2\n")
    said = keeper("secret", "encrypt", str(tmp_path / ".env")).err
    assert "single quotes" in said
    assert "hunter2" not in said


def warnings_after_edit(keeper: CliRunner, tmp_path: Path, stack: str, file: str, *options: str) -> list[str]:
    """Set MODE in an encrypted file. Return what `secret edit` and `validate` say."""
    folder = tmp_path / "shop"
    folder.mkdir(exist_ok=True)
    (folder / "compose.yaml").write_text(stack)
    keeper.environment["EDITOR"] = an_editor(tmp_path, 'echo MODE=live-Wm39xk > "$1"')
    edited = keeper("secret", "edit", str(folder / file))
    validated = keeper("validate", "-f", str(folder), *options)
    assert (edited.code, validated.code) == (0, 0), edited.err + validated.err
    return [edited.err, validated.out + validated.err]


@pytest.mark.parametrize("dialect", ["swarm", "compose"])
@pytest.mark.parametrize(
    "services",
    [
        "web: {image: a, env_file: .env}",
        "web: {image: a, environment: {MODE: '${MODE}'}}",
        "web: {image: a, environment: [MODE]}",
        "web: {image: a, environment: {OTHER: laptop}}",
        "web: {image: a, env_file: .env}, job: {image: a, env_file: .env, environment: {MODE: batch}}",
        "web: {image: a, command: [run, '${MODE}'], environment: {MODE: laptop}}",
    ],
)
def test_a_value_that_is_used_or_not_overridden_gets_no_warning(keeper: CliRunner, tmp_path: Path, services, dialect) -> None:
    stack = f"x-stackd: {{dialect: {dialect}}}\nservices: {{{services}}}"
    assert "has no effect" not in str(warnings_after_edit(keeper, tmp_path, stack, ".env.enc"))


@pytest.mark.parametrize("in_git", [False, True])
@pytest.mark.parametrize(
    ("extension", "keys", "file", "options"),
    [
        ("{}", "environment: {MODE: laptop}", ".env.enc", ()),
        ("{}", "env_file: app.env, environment: [MODE=laptop]", "app.env.enc", ()),
        ("{dialect: compose}", "env_file: app.env, environment: {MODE: laptop}", "app.env.enc", ()),
        ("{}", "environment: {MODE: laptop}", ".env.production.enc", ("--environment", "production")),
    ],
)
def test_secret_edit_and_validate_name_the_literal_that_hides_a_value(
    keeper: CliRunner, tmp_path: Path, extension, keys, file, options, in_git
) -> None:
    if in_git:
        subprocess.run(["git", "init", "-q", tmp_path / "shop"], check=True)
    stack = f"x-stackd: {extension}\nservices: {{web: {{image: a, {keys}}}}}"
    for said in warnings_after_edit(keeper, tmp_path, stack, file, *options):
        assert said.count(f"{file} has no effect, because web sets it") == 1, said
        assert ("compose.yaml:2:" in said, "${MODE}" in said, "Wm39xk" in said) == (True, True, False)
