"""Tests of stack files that reference SOPS-encrypted files."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from stackd.spec.files import MAX_FILE_BYTES, MAX_SECRET_BYTES, DictFiles
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import LoadContext

SEALED = b"password: ENC[AES256_GCM,data:eA==,iv:eA==,tag:eA==,type:str]\nsops:\n    mac: x\n"


def loaded(top: str, service: str = "secrets: [db]", **files: bytes) -> LoadedStack:
    text = f"services: {{web: {{image: x, {service}}}}}\n{top}\n"
    side = DictFiles({name.replace("_", "."): data for name, data in files.items()})
    return load_stack(text.encode(), LoadContext("shop/stack.yaml", "shop", side, {}))


def test_sops_secret_stays_encrypted_and_records_its_file() -> None:
    stack = loaded("secrets: {db: {file: ./db.yaml}}", db_yaml=SEALED)
    (secret,) = stack.spec.secrets
    assert (secret.data, secret.encrypted) == (SEALED, "shop/db.yaml")
    assert "./db.yaml" in stack.side_files


def test_plaintext_secret_is_not_marked_as_encrypted() -> None:
    (secret,) = loaded("secrets: {db: {file: db.yaml}}", db_yaml=b"password: x\n").spec.secrets
    assert secret.encrypted == ""


def test_secret_file_path_with_a_hash_sign_suffix_selects_one_key_of_a_sops_file() -> None:
    stack = loaded("secrets: {db: {file: 'db.yaml#password'}}", db_yaml=SEALED)
    assert stack.spec.secrets[0].encrypted == "shop/db.yaml#password"
    assert "db.yaml" in stack.side_files


def test_hash_sign_in_a_secret_file_path_is_literal_if_a_file_with_that_name_exists() -> None:
    files = DictFiles({"db.yaml#1": b"x", "db.yaml": SEALED})
    text = b"services: {web: {image: x, secrets: [db]}}\nsecrets: {db: {file: 'db.yaml#1'}}\n"
    (secret,) = load_stack(text, LoadContext("shop.yaml", "shop", files, {})).spec.secrets
    assert (secret.data, secret.encrypted) == (b"x", "")


def test_selecting_one_key_of_a_secret_file_is_an_error_unless_it_is_sops_encrypted() -> None:
    with pytest.raises(SpecErrors, match="is not encrypted") as caught:
        loaded("secrets: {db: {file: 'db.yaml#password'}}", db_yaml=b"password: x\n")
    assert str(caught.value.position) == "shop/stack.yaml:2:22"


def test_sops_file_may_exceed_the_secret_size_limit() -> None:
    data = SEALED + b"#" * (MAX_SECRET_BYTES + 1)
    assert loaded("secrets: {db: {file: db.yaml}}", db_yaml=data).spec.secrets[0].data == data
    with pytest.raises(SpecErrors, match="limit"):
        loaded("secrets: {db: {file: db.yaml}}", db_yaml=SEALED + b"#" * MAX_FILE_BYTES)


@pytest.mark.parametrize(
    ("accepted", "use", "is_hazard"),
    [("[other]", "configs: [db]", True), ("[db]", "configs: [db]", False), ("[]", "configs: []", False)],
)
def test_sops_config_is_a_hazard_unless_its_ciphertext_is_meant_or_unused(accepted, use, is_hazard) -> None:
    top = f"configs: {{db: {{file: db.yaml}}}}\nx-stackd: {{encrypted_configs: {accepted}}}"
    stack = loaded(top, use, db_yaml=SEALED)
    assert stack.spec.configs[0].data == SEALED
    assert [hazard.code for hazard in stack.hazards] == ["spec.config.encrypted"] * is_hazard
    assert all("`x-stackd: {encrypted_configs: [other, db]}`" in hazard.hint for hazard in stack.hazards)


def test_dotenv_file_that_is_encrypted_as_a_whole_is_rejected() -> None:
    with pytest.raises(SpecErrors, match="encrypted with SOPS") as caught:
        loaded("", "command: $A", _env=b'{"data": "ENC[AES256_GCM,data:eA==,iv:eA==,tag:eA==,type:str]"}')
    assert str(caught.value.position) == "shop/.env"


ENV = b"#ENC[x]\nA=ENC[AES256_GCM,data:eA==,iv:eA==,tag:eA==,type:str]\nB_unencrypted=1\nsops_mac=x\n"


def test_sops_env_file_becomes_a_secret_with_templated_variables() -> None:
    stack = loaded("", "env_file: prod.env, environment: {B_unencrypted: mine}", prod_env=ENV).spec
    (secret,) = stack.secrets
    assert (secret.name, secret.data, secret.encrypted) == ("shop_env-prod.env", ENV, "shop/prod.env")
    container = stack.services[0].task.container
    assert container.env == ('A={{ variable "env-prod.env" "A" }}', "B_unencrypted=mine")
    assert [(ref.source, ref.target) for ref in container.secrets] == [("shop_env-prod.env", "/run/secrets/env-prod.env")]


def test_services_share_one_secret_for_a_sops_env_file() -> None:
    text = b"""services:
  a: {image: x, env_file: [a.env, ./a.env]}
  b: {image: x, env_file: a.env, secrets: [db]}
secrets: {db: {file: a.env}}
"""
    stack = load_stack(text, LoadContext("shop.yaml", "shop", DictFiles({"a.env": ENV}), {})).spec
    assert [secret.name for secret in stack.secrets] == ["shop_db", "shop_env-a.env"]
    assert [len(service.task.container.secrets) for service in stack.services] == [1, 2]


def test_sops_env_file_without_variables_is_rejected() -> None:
    with pytest.raises(SpecErrors, match="encrypted, but line 1 is not of the form NAME=VALUE") as caught:
        loaded("", "env_file: a.env", a_env=SEALED)
    assert caught.value.code == "spec.env_file.bad"


@pytest.mark.parametrize(
    ("text", "code"), [(SEALED, "spec.yaml.no_stack"), (b"services: {a: {}}\n" + SEALED, "spec.yaml.encrypted")]
)
def test_sops_file_is_rejected_as_a_stack_file(text: bytes, code: str) -> None:
    with pytest.raises(SpecErrors) as caught:
        load_stack(text, LoadContext("shop.yaml", "shop", DictFiles({}), {}))
    assert [problem.code for problem in caught.value.problems] == [code]
