"""The commands that encrypt files for git, and manage their keys."""

from pathlib import Path

import pytest

from tests.integration.commands.stacks_support import releases, write_shop

pytestmark = pytest.mark.needs("root", "net")


@pytest.mark.commands("secret keygen", "secret encrypt", "secret edit")
def test_an_encrypted_variable_reaches_the_task_before_and_after_an_edit(stackd, node):
    recipient = stackd("secret keygen").out.strip()
    Path("values").write_text("RELEASE=swordfish\n")
    stackd("secret encrypt values --to .env.enc")
    encrypted = Path(".env.enc").read_text()
    assert (recipient in encrypted, "swordfish" in encrypted) == (True, False)
    write_shop("${RELEASE}")
    stackd("apply -f shop.yaml")
    assert releases(node) == ["swordfish"]

    stackd.environment["VISUAL"] = "sed -i s/swordfish/hunter2/"
    stackd("secret edit .env.enc")
    stackd("apply -f shop.yaml")
    assert releases(node) == ["hunter2"]


@pytest.mark.commands("secret bind", "secret unbind", "secret keys")
def test_a_user_deploys_the_files_of_an_environment_only_while_its_key_is_bound(stackd, node):
    stackd("secret keygen --environment staging")
    stackd("user add ci --role deployer --out ci.json")
    Path("values").write_text("RELEASE=swordfish\n")
    stackd("secret encrypt values --to .env.enc --environment staging")
    write_shop("${RELEASE}")

    stackd("secret bind staging --user ci")
    assert [(key["name"], key["users"]) for key in stackd.items("secret keys")] == [("staging", ["ci"])]
    stackd("apply -f shop.yaml --context ./ci.json")
    assert releases(node) == ["swordfish"]
    stackd("secret unbind staging --user ci")
    assert "ci is not bound" in stackd("apply -f shop.yaml --context ./ci.json", code=1).err


@pytest.mark.commands("cluster export")
def test_an_export_has_the_settings_and_the_secrets_for_the_recovery_key(stackd):
    recipient = stackd("secret keygen --recovery recovery.txt").out.strip()
    Path("password").write_text("swordfish")
    stackd("secret create password password")
    stackd("cluster update --name Aarhus")
    stackd("cluster export cluster")
    assert "name: Aarhus" in Path("cluster/.stackd-cluster.yaml").read_text()
    encrypted = Path("cluster/cluster-secrets/secrets.password.file.enc").read_text()
    assert (recipient in encrypted, "swordfish" in encrypted) == (True, False)
    assert stackd.json("validate -f cluster")["errors"] == 0
