"""The commands that concern the cluster file, and the table that they share with it."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.api.control.cluster_file import EXPORT_CLUSTER, SET_RECOVERY_KEY, ExportedFiles
from stackd.api.control.environment_keys import ENVIRONMENT_KEYS, EnvironmentKeys
from stackd.api.control.file_keys import FILE_KEYS, FileKeys
from stackd.api.rpc.method import Empty
from stackd.api.views import FileKeyView
from stackd.cli.commands.cluster.cluster import update
from stackd.cli.commands.sources.source import add
from stackd.security import age
from stackd.security.sops.file import EncryptedFile
from stackd.spec.cluster_file.keys import CLUSTER_FILE, SETTINGS, SOURCES
from tests.support.builders.managed_cluster import STACK_KEY
from tests.support.builders.sources import Repository


def options_in(key):
    return {key.option.partition("/")[0]}.union(*map(options_in, key.keys)) - {""}


@pytest.mark.parametrize(
    ("command", "section", "only_typed"),
    [
        (update, SETTINGS, {"--autolock", "--allow-rm", "--trusted-proxy-rm", "--entry-dns-rm"}),
        (add, SOURCES, {"name", "--git", "--dir", "--node", "--detach"}),
    ],
)
def test_every_option_has_a_key_unless_it_is_meant_to_be_typed(command, section, only_typed):
    options = {max(one.opts, key=len) for one in command.params} - {"--output", "--json", "--data-dir", "--host", "--context"}
    assert options == options_in(section) | only_typed


def test_the_published_schema_is_the_generated_one(stackd):
    published = Path(__file__).parents[5] / "schemas" / "cluster.schema.json"
    assert published.read_text() == stackd("schema", "cluster").out, f"run `stackd schema cluster > {published}`"


@pytest.mark.parametrize("path", ["", "cluster", f"cluster/{CLUSTER_FILE}"])
def test_validate_checks_a_cluster_file_without_stacks(stackd, tmp_path, path):
    (tmp_path / "cluster").mkdir()
    (file := tmp_path / "cluster" / CLUSTER_FILE).write_text("users: {ann: {role: admin}}")
    assert stackd("validate", "-f", str(tmp_path / path)).out == "1 file, no errors\n"
    file.write_text("users:\n  ann: {role: amdin}")
    done = stackd("validate", "-f", str(tmp_path / path))
    assert (done.code, f"{CLUSTER_FILE}:2:15" in done.out) == (1, True)


def test_export_replaces_a_cluster_file_only_with_force(stackd, tmp_path):
    stackd.control.handlers[EXPORT_CLUSTER] = lambda _: ExportedFiles(files={CLUSTER_FILE: b"new"})
    (file := tmp_path / CLUSTER_FILE).write_text("old")
    assert (stackd("cluster", "export", str(tmp_path)).code, file.read_text()) == (3, "old")
    assert (stackd("cluster", "export", str(tmp_path), "--force").code, file.read_text()) == (0, "new")


@pytest.mark.needs("git")
def test_export_names_the_repository_that_it_writes_to_without_its_login(stackd, tmp_path):
    stackd.control.handlers[EXPORT_CLUSTER] = lambda request: ExportedFiles(files={"said": request.repositories[-1].encode()})
    Repository(tmp_path / "ops").git("remote", "add", "origin", "https://ann:token@git.test/ops.git")
    stackd("cluster", "export", str(tmp_path / "ops/cluster"))
    assert (tmp_path / "ops/cluster/said").read_text() == "git.test/ops"


def test_the_recovery_key_is_kept_private_is_not_replaced_by_accident_and_opens_new_files(stackd, tmp_path):
    def views(identities):
        return tuple(FileKeyView(recipient=age.recipient_of(one), created_at=None) for one in identities)

    held, key, secret = [], tmp_path / "key.txt", tmp_path / "secret.txt"
    stackd.control.handlers[SET_RECOVERY_KEY] = lambda request: held.append(request.identity) or Empty()
    stackd.control.handlers[ENVIRONMENT_KEYS] = lambda _: EnvironmentKeys(items=(), recovery=views(held))
    stackd.control.handlers[FILE_KEYS] = lambda _: FileKeys(items=views([STACK_KEY]))
    public = stackd("secret", "keygen", "--recovery", str(key)).out.strip()
    assert (age.parse_identities(key.read_text()), key.stat().st_mode & 0o777) == (tuple(held), 0o600)
    assert (stackd("secret", "keygen", "--recovery", f"{key}2").code, Path(f"{key}2").exists()) == (3, False)
    for options, recipients in (((), {age.recipient_of(STACK_KEY), public}), (("--recovery",), {public})):
        secret.write_text("swordfish")
        stackd("secret", "encrypt", str(secret), *options)
        assert set(EncryptedFile(secret.read_bytes(), secret.name).metadata.recipients) == recipients


@pytest.mark.parametrize("options", [("--age-key", "k"), ("--manage-cluster",), ("--git", "https://git.test/a", "--node", "a")])
def test_init_refuses_an_option_that_would_have_no_effect(stackd, options):
    assert "require --" in stackd("cluster", "init", *options).err


@pytest.mark.parametrize(
    ("backup", "message"),
    [
        ("", "needs `backup`"),
        ("backup: {schedule: '@daily', before: dump}", "with `before`"),
        ("backup: {schedule: '@daily'}", "no errors"),
    ],
)
def test_validate_accepts_an_automatic_restore_only_of_a_consistent_backup(stackd, tmp_path, backup, message):
    services = f"services: {{web: {{image: a}}, db: {{image: a, volumes: ['data:/d'], x-stackd: {{{backup}}}}}}}"
    (tmp_path / "shop.yaml").write_text(f"x-stackd: {{volumes: {{when_missing: restore}}}}\nvolumes: {{data: }}\n{services}")
    assert message in stackd("validate", "-f", str(tmp_path)).out
