"""Snapshots before updates, rehearsals and drills, with files in place of a database."""

import json

import pytest

from tests.manual.machines import operator_of, type_until
from tests.manual.pages import Page
from tests.manual.reader import IDLE
from tests.support.builders.sources import Repository

pytestmark = pytest.mark.needs("git", "restic")

PAGE = Page("guides/migrations-and-drills.md")
DATA = "/var/lib/postgresql/data"


@pytest.fixture
def user(tmp_path):
    with operator_of(tmp_path) as user:
        user.image("postgres:17", f"httpd -h {DATA}; {IDLE}")
        user.type("echo swordfish | stackd backup target add nas ~/nas")
        yield user


@PAGE.followed("Take a snapshot before each update", "Roll back with the data", "Rehearse a release")
def test_a_migration_is_rehearsed_on_a_copy_deployed_and_undone(user):
    def commit(migration):
        stack = PAGE["Take a snapshot before each update"].yaml
        stack["services"]["migrate"] = stack["services"]["db"] | {
            "command": ["sh", "-c", f"cd {DATA}; {migration}"],
            "depends_on": ["db"],
            "deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}},
            "x-stackd": {"executor": "container"},
        }
        repository.commit({"shop.yaml": json.dumps(stack)})

    def tables():
        return user.type(f"stackd exec shop_db ls {DATA}").split()

    repository = Repository(user.home / "ops")
    commit("touch orders")
    user.type("stackd source add ops --git ~/ops --ref main; stackd sync --wait; stackd volume backup shop_data")
    repository.git("switch", "--create", "new-search")
    commit("mkdir orders")
    assert "File exists" in user.follow(PAGE["Rehearse a release"], code=5)
    commit("mv orders search")
    user.follow(PAGE["Rehearse a release"])
    assert tables() == ["orders"]

    user.type(f"stackd exec shop_db touch {DATA}/later; cd ops; git switch main; git merge new-search; stackd sync --wait")
    user.follow(PAGE["Roll back with the data"], 0)
    assert tables() == ["later", "search"]
    user.follow(PAGE["Roll back with the data"], 1, 2)
    assert tables() == ["later", "orders"]
    assert "shop_data.before-" in user.type("stackd volume ls")


@PAGE.followed("Prove that the backups work")
def test_a_scheduled_drill_checks_the_backup_and_not_the_live_data(user):
    user.image("shop:1", programs={"bin/shop": "exec wget -qO- db/orders"})
    block = PAGE["Prove that the backups work"]
    user.type(f"stackd apply -f {user.write('shop.yaml', block)}")
    user.type(f"stackd exec shop_db touch {DATA}/orders; stackd volume backup shop_data; stackd exec shop_db rm {DATA}/orders")
    user.type(f"stackd apply -f {user.write('shop.yaml', block, {'@weekly': '* * * * *'})}")
    type_until(user, PAGE.quoted("stackd rehearse shop --last"), "passed")
