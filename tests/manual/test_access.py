"""Users, the audit log, allowlists and the cluster's keys."""

import json
import re

import pytest

from stackd.security import age
from tests.manual.machines import deploy_shop, operator_of, task_ids, type_until, web_stack
from tests.manual.pages import Page
from tests.support.builders.sources import Repository

PAGE = Page("operations/access.md")
AGENTS = Page("guides/coding-agents.md")
LIMIT = "Limit a user to some stacks"
AS_BEN = "env -u STACKD_DATA_DIR HOME=$HOME/ben"


def share_variables(user):
    """Encrypt the variables in a checkout, and follow the step that lets Ben open them."""
    identity = age.new_identity()
    user.write("ben/.config/sops/age/keys.txt", identity)
    user.type("git init -q --bare origin; git clone -q origin checkout; cd checkout; stackd secret keygen")
    user.type("echo PAYMENT_KEY=live >~/.env; stackd secret encrypt ~/.env --to .env.production.enc")
    user.commit()
    edit = f"{AS_BEN} EDITOR=cat stackd secret edit .env.production.enc"
    assert user.attempt(edit).returncode != 0
    user.follow(PAGE["Add a colleague", 2], words={"age1...": age.recipient_of(identity)})
    assert "PAYMENT_KEY=live" in user.type(edit)
    user.type("cd")


@pytest.mark.needs("git")
@PAGE.followed("Add a colleague", "Change a role or revoke access", "The audit log")
def test_users_deploy_until_they_are_revoked_and_the_audit_log_names_them(tmp_path):
    as_ben = {"stackd": f"{AS_BEN} stackd"}
    with operator_of(tmp_path) as user:
        deploy_shop(user)
        user.follow(PAGE["Add a colleague"])
        assert "shop" in user.follow(PAGE["Add a colleague", 1], words=as_ben)
        user.type(f"{AS_BEN} stackd service scale shop_web=2")
        assert "api.access.denied" in user.type(f"{AS_BEN} stackd cluster join-token worker", code=3)
        share_variables(user)
        user.type(f"{PAGE[LIMIT].command()} >token")
        user.type("STACKD_CONTEXT=$(cat token) stackd service scale shop_web=1")
        user.follow(PAGE["Change a role or revoke access"])
        user.follow(PAGE["Add a colleague", 1], 2, words=as_ben, code=3)

        assert {"ben", "shop-ci"} <= set(re.findall(r"[\w-]+", user.follow(PAGE["The audit log"], 0, 1)))
        *_, seen, last = map(json.loads, (tmp_path / "audit.jsonl").read_text().splitlines())
        assert json.loads(user.follow(PAGE["The audit log"], 2, words={"4711": seen["seq"]})) == last
        assert "365 days" in user.follow(PAGE["The audit log"], 3)


@PAGE.followed(LIMIT)
def test_a_limited_user_deploys_only_its_stacks_and_host_names(tmp_path):
    def apply(stack, host):
        file = user.write(f"{stack}.yaml", web_stack(**{"x-stackd": {"route": f"{host}:8000"}}))
        return user.attempt(f"STACKD_CONTEXT=$(cat token) stackd apply --detach -f {file}").stdout

    with operator_of(tmp_path) as user:
        user.image("web:1")
        user.type(f"{PAGE[LIMIT].command()} >token")
        apply("shop-pr-1", "one.preview.example.org")
        assert "policy.limit" in apply("shop-pr-2", "a.b.preview.example.org")
        assert "api.access.denied" in apply("blog", "blog.preview.example.org")
        assert list(user.manager.services()) == ["shop-pr-1_web"]
        assert "*.preview.example.org" in user.type(PAGE.quoted("stackd user ls"))


@PAGE.followed("Let a team debug its stacks")
def test_a_granted_user_runs_a_command_with_an_earlier_token(tmp_path):
    command = "STACKD_CONTEXT=$(cat token) stackd exec shop_web true"
    with operator_of(tmp_path) as user:
        deploy_shop(user)
        user.type("stackd user add ben --role deployer --stacks shop --token >token")
        user.type(command, code=3)
        assert "can read all secrets" in user.follow(PAGE["Let a team debug its stacks"])
        user.type(command)


@AGENTS.followed("Set it up")
def test_an_agent_gets_a_viewers_context(tmp_path):
    with operator_of(tmp_path) as user:
        user.follow(AGENTS["Set it up", 1])
        assert "viewer" in user.type("stackd whoami --context shop-agent")


@pytest.mark.needs("git")
@PAGE.followed("Change the allowlist")
def test_the_allowlist_of_a_source_replaces_that_of_the_cluster(tmp_path):
    def commit(**settings):
        repository.commit({"shop.yaml": json.dumps(web_stack(deploy={"replicas": 0}, **settings))})
        return user.attempt("stackd sync --wait")

    repository, block = Repository(tmp_path / "ops"), PAGE["Change the allowlist"]
    with operator_of(tmp_path, environment={"REGION": "north"}) as user:
        assert "/data, /media, /mnt, /srv" in user.follow(block, 0)
        repository.commit({"shop.yaml": json.dumps(web_stack(deploy={"replicas": 0}))})
        user.type(f"stackd source add shop --git {repository.path}")
        assert "/dev/dri/card0, which is not allowed" in commit(devices=["/dev/dri/card0"]).stdout
        user.follow(block, 1)
        user.type("stackd sync --wait; stackd cluster update --allow-add host")
        user.follow(block, 2)
        assert "privileged mode, which is not allowed" in commit(privileged=True).stdout

        commit()
        user.follow(PAGE["Change the allowlist", 1], 0)
        assert commit(environment={"PLACE": "${REGION}"}).returncode == 0
        assert "north" in user.type("stackd service inspect shop_web")
        assert "bind-mounts /data, which is not allowed" in commit(volumes=["/data:/data"]).stdout
        user.follow(PAGE["Change the allowlist", 1], 1)
        user.type("stackd sync --wait")


@PAGE.followed("Certificates of nodes", "Rotate the root certificate", "Autolock")
def test_a_cluster_with_its_own_root_is_rotated_locked_and_unlocked(tmp_path):
    with operator_of(tmp_path, managers=0) as user:
        options = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=own -days 900 -keyout root.key -out root.pem"
        user.type(f"{PAGE.quoted('openssl req')} {options}")
        user.follow(PAGE["Certificates of nodes"])
        deploy_shop(user)
        tasks = task_ids(user)
        user.follow(PAGE["Add a colleague"])
        assert (tmp_path / "root.pem").read_text().splitlines()[2] in (tmp_path / "ben.json").read_text()
        assert "ben" in user.follow(PAGE["Rotate the root certificate"])
        user.type("stackd status --context ./ben.json", code=1)

        key = re.search(r"^    (\S+)$", user.follow(PAGE["Autolock"], 0), re.MULTILINE)[1]
        user.type("systemctl restart stackd")
        type_until(user, "stackd status", "daemon.locked")
        user.type(f"echo {key} | {PAGE['Autolock'].command(1)}")
        assert key in user.type(PAGE.quoted("stackd cluster unlock-key"))
        assert task_ids(user) == tasks
