"""Snapshots before updates, rehearsals and drills, with files in place of a database."""

import pytest

from tests.manual.machines import operator_of, type_until
from tests.manual.pages import Page
from tests.manual.prebuilt_shop import DATA, PrebuiltShop, merge

pytestmark = pytest.mark.needs("git", "restic")

PAGE = Page("guides/jobs.md")


@pytest.fixture
def user(tmp_path):
    with operator_of(tmp_path) as user:
        user.type("echo swordfish | stackd backup target add offsite ~/offsite")
        yield user


def shop_with_snapshots(user):
    shop = PrebuiltShop(user)
    merge(shop.compose, PAGE["Run a migration before a release"].yaml)
    merge(shop.overlay, PAGE["Take a snapshot before each update"].yaml)
    return shop


@PAGE.followed("Take a snapshot before each update", "Roll back with the data", "Rehearse a release")
def test_a_migration_is_rehearsed_on_a_copy_deployed_and_undone(user):
    def tables():
        return user.type(f"stackd exec shop_db ls {DATA}").split()

    shop = shop_with_snapshots(user)
    shop.compose["services"]["migrate"]["volumes"] = [f"data:{DATA}"]
    shop.launch("1", manage=f"touch {DATA}/orders")
    user.type("stackd volume backup shop_data; git switch --create new-search")
    shop.push("2", manage=f"mkdir {DATA}/orders")
    assert "File exists" in user.follow(PAGE["Rehearse a release"], code=5)
    shop.push("3", manage=f"cd {DATA}; mv orders search")
    user.follow(PAGE["Rehearse a release"])
    assert tables() == ["orders"]

    user.type(f"stackd exec shop_db touch {DATA}/later; git switch main; git merge new-search; git push; stackd sync --wait")
    user.follow(PAGE["Roll back with the data"], 0)
    assert tables() == ["later", "search"]
    user.follow(PAGE["Roll back with the data"], 1, 2)
    assert tables() == ["later", "orders"]
    assert "shop_data.before-" in user.type("stackd volume ls")


@PAGE.followed("Prove that the backups work")
def test_a_scheduled_drill_checks_the_backup_and_not_the_live_data(user):
    shop = shop_with_snapshots(user)
    merge(shop.overlay, PAGE["Prove that the backups work"].yaml)
    manage = 'test "$1" = migrate || wget -qO- db/orders'
    shop.launch("1", manage=manage)
    user.type(f"stackd exec shop_db touch {DATA}/orders; stackd volume backup shop_data; stackd exec shop_db rm {DATA}/orders")
    user.words["@weekly"] = "* * * * *"
    shop.release("1", manage=manage)
    type_until(user, PAGE.quoted("stackd rehearse shop --last"), "passed")
