"""Follows docs/operations/high-availability.md, and then lets each server fail.

These hosts share a kernel, so the database has no mirror, and returns from its backup.

A visitor on another host judges the result. The times are printed, and compared with their limits only at the end, so that a
busy machine hides no later step. The limits hold on an idle one.
"""

import math
import threading
import time
from contextlib import ExitStack, contextmanager

import pytest

from tests.manual.pages import Page
from tests.manual.three_servers.servers import FLOATING_ADDRESS, LOST_AFTER_SECONDS
from tests.manual.three_servers.shop import BUCKET_PROGRAM, REQUEST_SECONDS, unlaunched_shop

PAGE = Page("operations/high-availability.md")
RESTORE = "Let the database return from its backup"
PAGES_SECONDS = 15
PUSH_SECONDS = 120
WITHOUT_DATABASE = ("/", "/uploads")


@PAGE.followed(
    "Add two servers",
    "Move the uploads to object storage",
    "Back up the database",
    "Give visitors one address",
    RESTORE,
)
@pytest.mark.needs("docker", "busybox", "git", "gitea", "sshd", "haproxy", "keepalived", "restic", "s3")
@pytest.mark.needs("applications", "postgres")
@pytest.mark.timeout(2400)
def test_launched_shop_grows_to_three_servers_of_which_any_may_die(tmp_path):
    with unlaunched_shop(tmp_path) as shop:
        first, second, third = shop.servers.nodes
        launch_and_add_servers(shop)
        move_uploads(shop)
        back_up_database(shop)
        share_one_address(shop)
        lose_server(shop, second, shop.servers.cut_off)
        lose_server(shop, third, shop.servers.killed)
        lose_server(shop, second, shop.servers.killed)
        lose_database_server(shop, first)
        cut_off_database_server(shop)
        drain_in_turn(shop)
    print(*(f"{seconds:6.1f} s of {limit:3}  {what}" for what, seconds, limit in shop.times), sep="\n")
    assert [(what, seconds) for what, seconds, limit in shop.times if seconds > limit] == []


def launch_and_add_servers(shop):
    shop.laptop.run(f"{shop.laptop.launch_command()} --yes --token-file ~/token --env-file ~/live.env --domain shop.test")
    assert shop.visitor.is_working("on one server")
    shop.follow(PAGE["Add two servers"])


def move_uploads(shop):
    heading = "Move the uploads to object storage"
    (shop.laptop.folder / "app.py").write_text(BUCKET_PROGRAM)
    shop.laptop.environment["EDITOR"] = f"sed -i '$r {shop.laptop.home}/bucket.env'"
    with shop.visitor.visiting("while the uploads move", threading.Event()) as requests:
        shop.follow(PAGE[heading])
        shop.follow(PAGE[heading, 1])
        with shop.editing_overlay() as overlay:
            del overlay["services"]["web"]["x-stackd"]["volumes"]
        shop.add_keys(PAGE[heading, 2])
        shop.follow(PAGE[heading, 3])
    assert [request for request in requests if request.error] == []
    assert shop.visitor.find_losses("/uploads") == set()
    await_one_replica_each(shop)
    assert not any(node.engine.docker("ps", "-q", "--filter", "volume=/uploads") for node in shop.servers.nodes)


def back_up_database(shop):
    heading = "Back up the database"
    shop.follow(PAGE[heading])
    shop.add_keys(PAGE[heading, 1])
    shop.follow(PAGE[heading, 2])
    shop.add_keys(PAGE[RESTORE])
    shop.follow(PAGE[RESTORE, 1])
    shop.laptop.run(f"stackd cluster update --lost-after {LOST_AFTER_SECONDS}s")


def share_one_address(shop):
    shop.follow(PAGE["Give visitors one address"])
    shop.visitor.address = FLOATING_ADDRESS
    shop.visitor.timeout_seconds = REQUEST_SECONDS


def lose_server(shop, node, failure):
    with surviving(shop, node, failure, (*WITHOUT_DATABASE, "/rows")):
        assert shop.visitor.find_losses("/rows") == set()


def lose_database_server(shop, node):
    """Kill the server that the shop began on. It also has the builder's cache."""
    assert shop.servers.replicas("shop_db") == [1, 0, 0]
    shop.laptop.run("stackd volume backup shop_data")
    assert shop.visitor.is_working("after the last backup")
    with surviving(shop, node, shop.servers.killed, WITHOUT_DATABASE) as failed_at:
        shop.visitor.timeout_seconds = 30  # requests that are given up would queue in the program
        shop.servers.until(lambda: shop.visitor.is_working("after the restore"), "the database is back")
        shop.record("the database is back", time.monotonic() - failed_at, LOST_AFTER_SECONDS + 120)
    assert shop.visitor.find_losses("/rows") <= {"after the last backup"}  # the hourly one may have saved even these
    assert shop.servers.replicas("shop_db") in ([0, 1, 0], [0, 0, 1])
    shop.follow(PAGE[RESTORE, 2])


def cut_off_database_server(shop):
    """Cut off a server that has all that the shop needs. It stops its database, so it must give up the address too."""
    node = shop.servers.nodes[shop.servers.replicas("shop_db").index(1)]
    shop.laptop.run(f"stackd volume backup shop_data --node {node.name}")  # on a slow machine, the cut lasts until a restore
    with surviving(shop, node, shop.servers.cut_off, WITHOUT_DATABASE):
        assert node not in shop.servers.holders()


def drain_in_turn(shop):
    for node in shop.servers.nodes:
        shop.laptop.run(f"stackd node update --availability drain --yes {node.name}")
        shop.laptop.run(f"stackd node update --availability active {node.name}")
        await_recovery(shop)
    assert shop.servers.replicas("shop_web")[-1] == 0
    shop.push()
    await_one_replica_each(shop)
    assert shop.visitor.find_losses("/rows") <= {"after the last backup"}


@contextmanager
def surviving(shop, node, failure, paths):
    """Let the server with the floating address fail, push at once, and record the times. It returns after the block."""
    event = f"{node.name} is {failure.__name__.replace('_', ' ')}"
    shop.servers.give_address_to(node)
    shop.servers.until(lambda: shop.visitor.sees("greeting hello"), "the floating address answers")
    print(f"{event}; replicas: {shop.servers.replicas('shop_web')}; leader: {shop.laptop.cluster.leader().name}")
    assert shop.servers.holders() == [node]
    with ExitStack() as outage:
        with shop.visitor.visiting(event, threading.Event(), paths) as requests:
            failed_at = time.monotonic()
            outage.enter_context(failure(node))
            shop.push()
            shop.record(f"{event}: a push is live", time.monotonic() - failed_at, PUSH_SECONDS)
        print("failed:", *(f"{sent.at:.1f} {sent.path} {sent.error};" for sent in sorted(requests) if sent.error))
        shop.record(f"{event}: pages answer", end_of_outage(requests), PAGES_SECONDS)
        assert shop.visitor.find_losses("/uploads") == set()
        yield failed_at
    await_recovery(shop)


def end_of_outage(requests):
    """Return the time of the first answer to a request that was sent after the last one that failed."""
    last_failure = max((request.at for request in requests if request.error), default=0)
    return min((request.at + request.seconds for request in requests if request.at > last_failure), default=math.inf)


def await_recovery(shop):
    def has_recovered():
        manager = shop.servers.nodes[0]
        return (
            not any(node.waiting_for for node in shop.servers.nodes)
            and all(node.state == "ready" for node in manager.nodes().values())
            and all(service.converged for service in manager.services().values())
            and shop.visitor.is_working("between failures")
        )

    shop.servers.until(has_recovered, "all servers and services work")


def await_one_replica_each(shop):
    shop.servers.until(lambda: shop.servers.replicas("shop_web") == [1, 1, 1], "each server runs one replica")
