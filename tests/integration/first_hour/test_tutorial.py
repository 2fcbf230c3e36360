"""The commands of docs/getting-started/tutorial.md work as printed, on the shop that the quickstart has launched."""

from contextlib import ExitStack
from unittest.mock import patch

import pytest

from stackd.security import age
from tests.integration.backup.backup_servers_support import s3_server
from tests.integration.first_hour.shop_owner import NEEDS, left_out, shop_owner
from tests.manual.pages import Page
from tests.support.builders.sources import write
from tests.support.servers.recording_http import recording_server

pytestmark = [pytest.mark.long, pytest.mark.needs(*NEEDS, "restic", "s3", "wireguard"), pytest.mark.timeout(3600)]

PRODUCTION = "version 2, new-key, 1 orders, 1 uploads"
STAGING = "version 2, test-key, 2 orders, 2 uploads"


def start_bucket_and_chat(owner, exits):
    laptop = owner.laptop
    _, bucket = exits.enter_context(s3_server(laptop.home / "s3", laptop.where, laptop.addresses[-1]))
    chat = laptop.cluster[0].host_of.call(lambda: exits.enter_context(recording_server()))
    owner.words |= {"s3:https://s3.example.org/backups": bucket, "https://chat.example.org": chat.address}
    return chat


def await_alert(owner, chat, text):
    owner.until(lambda: any(text in request.body["text"] for request in chat.requests), f"an alert names {text}")


def switch_off(owner, number):
    cluster = owner.laptop.cluster
    cluster.network.disconnect(cluster[number].host_of)
    cluster[number].clear()


def change_variables(owner, page):
    node = owner.laptop.cluster[0]
    (database,) = node.running_tasks("shop_db")
    (web,) = node.running_tasks("shop_web")
    owner.type_in_editor(page.quoted("PAYMENT_KEY="))
    owner.follow(page["Change a variable"])
    assert [task.id for task in node.running_tasks("shop_db")] == [database.id]
    assert {task.image for task in node.running_tasks("shop_web")} == {web.image}

    owner.type_in_editor(page.quoted("DB_PASSWORD="))
    owner.follow(page["Rotate the database password"])
    assert owner.visit(path="order") == "version 1, new-key, 1 orders, 1 uploads"


def add_colleague(owner, page):
    home = owner.laptop.home / "ben"
    as_ben = patch.dict(owner.laptop.environment, HOME=str(home), EDITOR="cat")
    identity = age.new_identity()
    write(home, {".config/sops/age/keys.txt": identity})
    owner.words["age1..."] = age.recipient_of(identity)
    owner.follow(page["Add a colleague"])
    owner.run("mv ~/ben.json ~/ben/")
    with as_ben:
        owner.follow(page["Add a colleague", 1])
        owner.run("! stackd secret edit .env.production.enc")
    owner.follow(page["Add a colleague", 2])
    with as_ben:
        assert "new-key" in owner.run("stackd secret edit .env.production.enc")


def back_up_and_restore(owner, page):
    credentials = page["Back up the data"].text.replace("...", "{}").format("password", "some-id", "some-key")
    write(owner.laptop.home, {"offsite.env": credentials})
    owner.follow(page["Back up the data", 1])
    owner.add_keys("compose.stackd.yaml", page["Back up the data", 2])
    owner.follow(page["Back up the data", 3])
    assert "DELETE 1" in owner.run("stackd exec shop_db psql -U postgres -c 'delete from orders'")
    owner.follow(page["Restore it"])
    owner.await_page("version 1, new-key, 1 orders, 1 uploads")


def add_staging(owner, page):
    owner.add_keys(".stackd.yaml", page["Add staging"])
    write(owner.laptop.folder, {"compose.stackd.staging.yaml": owner.reworded(page["Add staging", 1].text)})
    owner.type_in_editor("DB_PASSWORD=test-password", "PAYMENT_KEY=test-key")
    owner.follow(page["Add staging", 2])
    owner.await_page("version 1, test-key, 0 orders, 0 uploads", "staging.test")
    for _ in range(2):
        owner.visit("staging.test", "order")


def hear_of_a_release_that_fails_on_staging(owner, page, chat):
    owner.follow(page["Get alerts"])
    owner.set_version("misspelt")
    owner.run("git commit -qam Misspell && git push -q && stackd sync staging --wait", code=6)
    await_alert(owner, chat, "shop-staging")
    assert "NameError" not in owner.run("stackd logs shop_web --grep NameError")
    owner.set_version(2)
    owner.run("git commit -qam Repair && git push -q && stackd sync shop --wait --commit $(git rev-parse HEAD)")
    assert (owner.visit(), owner.visit("staging.test")) == (PRODUCTION, STAGING)


def add_server(owner, page):
    owner.follow(page["Add a second server"])
    owner.follow(page["Add a second server", 1])
    owner.await_page(STAGING, "staging.test")
    assert len(owner.laptop.cluster[1].engine.docker("ps", "-q", "--filter=name=shop-staging").split()) == 2


def lose_server(owner, page, chat):
    assert "shop-staging_data: last backed up" in owner.follow(page["Lose a server"])
    chat.requests.clear()
    switch_off(owner, 1)
    await_alert(owner, chat, "node2")
    owner.until(lambda: page.quoted("Down") in owner.run(page.quoted("stackd node ls")), "node2 is down")
    assert owner.visit() == PRODUCTION
    owner.follow(page["Lose a server", 1])
    owner.await_page(STAGING, "staging.test")


def describe_cluster(owner, page):
    assert "everything would come back" in owner.follow(page["Lose the whole cluster"])


def rebuild_cluster(owner, page):
    switch_off(owner, 0)
    owner.check_output(page["Rebuild it", 1], owner.follow(page["Rebuild it"]))
    owner.await_page(PRODUCTION, server=2)
    owner.await_page(STAGING, "staging.test", server=2)
    owner.follow(page["Rebuild it", 2])
    owner.until(lambda: owner.laptop.cluster[2].status().health == "healthy", "the new cluster is healthy")


def test_tutorial_commands_work_as_printed(tmp_path):
    page = Page("getting-started/tutorial.md")
    with shop_owner(tmp_path, servers=3) as owner, ExitStack() as exits:
        chat = start_bucket_and_chat(owner, exits)
        owner.launch()
        change_variables(owner, page)
        add_colleague(owner, Page("operations/access.md"))
        back_up_and_restore(owner, page)
        add_staging(owner, page)
        hear_of_a_release_that_fails_on_staging(owner, page, chat)
        add_server(owner, page)
        lose_server(owner, page, chat)
        describe_cluster(owner, page)
        rebuild_cluster(owner, page)
    assert left_out(page) == []
