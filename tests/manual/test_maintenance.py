"""The longer recipes of the volume guide keep the rows of the tutorial's shop, and stop when a dump or backup fails."""

from contextlib import ExitStack, contextmanager

import pytest
from ruamel.yaml import YAML

from tests.integration.backup.backup_servers_support import s3_server
from tests.integration.first_hour.shop_owner import NEEDS, shop_owner
from tests.manual.pages import Block, Page
from tests.support.builders.sources import write
from tests.support.images import applications

pytestmark = [pytest.mark.needs(*NEEDS, "restic", "s3"), pytest.mark.timeout(3600)]

PAGE = Page("guides/volumes-and-backups.md")
TUTORIAL = Page("getting-started/tutorial.md")
UPGRADE = "Upgrade PostgreSQL"
RETURN = "Return to the old version"
RESTORE = "Restore a backup from before a password change"
MOVE = "Move to another server"

JOB = """
services:
  report:
    image: base:1
    command: [echo, reported]
    deploy: {mode: replicated-job}
    x-stackd:
      run: {schedule: "* * * * *"}
"""


@contextmanager
def shop_with_backups(home, servers=1):
    """Provide the owner of a launched shop, whose backups have its first order."""
    with shop_owner(home, servers) as owner, ExitStack() as exits:
        _, bucket = exits.enter_context(s3_server(home / "s3", owner.laptop.where, owner.laptop.addresses[-1]))
        owner.words["s3:https://s3.example.org/backups"] = bucket
        owner.launch()
        owner.visit(path="order")
        credentials = TUTORIAL["Back up the data"].text.replace("...", "{}").format("password", "some-id", "some-key")
        write(home, {"offsite.env": credentials})
        owner.follow(TUTORIAL["Back up the data", 1])
        owner.add_keys("compose.stackd.yaml", TUTORIAL["Back up the data", 2])
        owner.follow(TUTORIAL["Back up the data", 3])
        yield owner


def query(owner, statement, service="shop_db"):
    return owner.run(f"stackd exec {service} psql -U postgres -Atc '{statement}'").split()


def orders(owner, service="shop_db"):
    return [int(row) for row in query(owner, "select id from orders order by id", service)]


def major_version(owner, service="shop_db"):
    return int(query(owner, "show server_version_num", service)[0]) // 10_000


def add_staging(owner):
    owner.add_keys(".stackd.yaml", TUTORIAL["Add staging"])
    write(owner.laptop.folder, {"compose.stackd.staging.yaml": owner.reworded(TUTORIAL["Add staging", 1].text)})
    owner.type_in_editor("DB_PASSWORD=test-password", "PAYMENT_KEY=test-key")
    owner.follow(TUTORIAL["Add staging", 2])
    owner.await_page("version 1, test-key, 0 orders, 0 uploads", "staging.test")
    owner.visit("staging.test", "order")


def check_that_commit_waits(owner, replacements):
    """Push a change of compose.yaml that must leave staging's database running, and revert it."""
    owner.run(f"sed -i '{replacements}' compose.yaml && git commit -qam 'Try 18' && git push -q")
    assert "--abandon-volume" in owner.run("! stackd sync staging --wait")
    assert major_version(owner, "shop-staging_db") == 15
    owner.run("git revert --no-edit HEAD && git push -q && stackd sync shop --wait --commit $(git rev-parse HEAD)")


def push_upgrade(owner):
    path = owner.laptop.folder / "compose.yaml"
    compose = YAML().load(path)
    changes = PAGE[UPGRADE].yaml
    compose["services"]["db"].update(changes["services"]["db"])
    del compose["volumes"]["data"]
    compose["volumes"].update(changes["volumes"])
    YAML().dump(compose, path)
    owner.follow(PAGE[UPGRADE, 1])


def upgrade_staging(owner):
    for block in (PAGE[UPGRADE, 2], PAGE[UPGRADE, 3]):
        owner.run(block.command().replace("sync shop", "sync staging").replace("shop_", "shop-staging_"))
    assert major_version(owner, "shop-staging_db") == 18
    assert orders(owner, "shop-staging_db") == [1]


@contextmanager
def unreadable_table(owner):
    """Take the file of a table away, so that a dump fails after it has written a part."""
    query(owner, "create table damaged (id int)")
    query(owner, "checkpoint")
    (file,) = query(owner, "select pg_relation_filepath($$damaged$$)")
    owner.run(f"stackd exec shop_db rm /var/lib/postgresql/data/{file}")
    yield
    query(owner, "drop table damaged")


@pytest.mark.needs("postgres-next")
@PAGE.followed(UPGRADE, RETURN)
def test_major_upgrade_keeps_the_rows_and_the_way_back(tmp_path):
    with shop_with_backups(tmp_path) as owner:
        owner.laptop.cluster[0].load_image(applications.postgres_next_official_image())
        add_staging(owner)
        check_that_commit_waits(owner, "s/:15/:18/")
        push_upgrade(owner)
        upgrade_staging(owner)
        assert owner.visit(path="order") == "version 1, live-key, 2 orders, 2 uploads"

        upgrade = PAGE[UPGRADE, 2].command()
        with unreadable_table(owner):
            assert "pg_dump: error" in owner.run(upgrade, code=1)
        assert major_version(owner) == 15

        owner.run(upgrade)
        assert owner.visit(path="order") == "version 1, live-key, 3 orders, 3 uploads"
        dump = (tmp_path / "shop_db.dump").read_bytes()
        owner.run(upgrade, code=1)
        assert (tmp_path / "shop_db.dump").read_bytes() == dump

        owner.follow(PAGE[UPGRADE, 3])
        query(owner, "delete from orders")
        owner.run("stackd volume restore shop_data18")  # brings no row back if the volume is at the wrong path
        owner.await_page("version 1, live-key, 3 orders, 3 uploads")
        assert major_version(owner) == 18
        assert orders(owner) == [1, 2, 3]

        owner.run("stackd stop shop_web")  # as after a dump that didn't load
        owner.follow(PAGE[RETURN])
        owner.await_page("version 1, live-key, 2 orders, 3 uploads")
        assert major_version(owner) == 15
        assert orders(owner) == [1, 2]
        check_that_commit_waits(owner, "s/:15/:18/; s/data:/second:/; s,/data,,")


@PAGE.followed(RESTORE)
def test_restored_database_gets_the_present_password(tmp_path):
    with shop_with_backups(tmp_path) as owner:
        owner.type_in_editor(TUTORIAL.quoted("DB_PASSWORD="))
        owner.follow(TUTORIAL["Rotate the database password"])
        owner.await_page("version 1, live-key, 1 orders, 1 uploads")
        owner.visit(path="order")
        owner.words["5f3a2b1c"] = owner.follow(PAGE[RESTORE]).splitlines()[1].split()[0]

        owner.run("stackd volume restore shop_data")
        symptom = PAGE.quoted("password authentication")
        owner.until(lambda: "500" in owner.visit() and symptom in owner.run("stackd logs shop_web"), "the login fails")

        owner.follow(PAGE[RESTORE, 1])
        owner.await_page("version 1, live-key, 1 orders, 2 uploads")
        assert orders(owner) == [1]

        owner.follow(PAGE[RESTORE, 2])
        owner.run("stackd volume restore shop_data")
        owner.await_page("version 1, live-key, 1 orders, 2 uploads")


def containers(node, *options):
    return set(node.engine.docker("ps", "--quiet", *options).split())


def await_next_report(owner, node):
    reports = ("--all", "--filter=name=shop_report")
    earlier = containers(node, *reports)
    owner.until(lambda: containers(node, *reports) - earlier, f"the job runs on {node.name}")


def give_up_after_failed_backup(owner, new):
    (config,) = (owner.laptop.home / "s3").rglob("config")
    content = config.read_bytes()
    config.write_bytes(bytes(len(content)))
    owner.run(f"! ({owner.reworded(PAGE[MOVE, 1].command())})")
    config.write_bytes(content)
    assert new.state == "idle"
    owner.run(PAGE.quoted("stackd start shop &&"))
    owner.await_page("version 1, live-key, 1 orders, 1 uploads")


@PAGE.followed(MOVE)
def test_move_takes_the_last_order_along_and_leaves_the_old_server_idle(tmp_path):
    with shop_with_backups(tmp_path, servers=2) as owner:
        old, new = owner.laptop.cluster.nodes[:2]
        owner.words["203.0.113.9"] = owner.laptop.addresses[1]
        owner.add_keys("compose.stackd.yaml", Block("", "yaml", "", JOB))
        owner.run("git commit -qam 'Add a job' && git push -q && stackd sync shop --wait")
        owner.follow(TUTORIAL["Lose the whole cluster"])
        owner.follow(PAGE[MOVE])
        give_up_after_failed_backup(owner, new)
        await_next_report(owner, old)
        owner.visit(path="order")

        owner.follow(PAGE[MOVE, 1])
        owner.await_page("version 1, live-key, 2 orders, 2 uploads", server=1)
        ended = containers(old, "--all")
        images = set(old.engine.docker("images", "--quiet").split())
        owner.set_version(2)
        owner.run("git commit -qam 'Change the page' && git push -q")
        owner.await_page("version 2, live-key, 2 orders, 2 uploads", server=1)
        await_next_report(owner, new)
        assert containers(old) == set()
        assert containers(old, "--all") <= ended
        assert set(old.engine.docker("images", "--quiet").split()) <= images

        assert PAGE[MOVE, 2].command(0).endswith("service-unit remove")
        old.stop()  # these hosts have no systemd
        owner.follow(PAGE[MOVE, 2], 1)
        assert "shop_data" in old.engine.docker("volume", "ls", "--quiet").split()

        owner.follow(PAGE[MOVE, 3])
        assert orders(owner) == [1, 2]
        owner.until(lambda: new.status().health == "healthy", "the new cluster is healthy")
