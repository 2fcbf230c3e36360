from contextlib import ExitStack

import pytest

from tests.manual.pages import Page, shows
from tests.manual.prebuilt_shop import DATA, PrebuiltShop, merge
from tests.manual.reader import IDLE, reader_of, serving
from tests.manual.surroundings import one_service
from tests.support.clients.steady_requests import Requests

PAGE = Page("guides/updates-and-rollbacks.md")
REFERENCE = Page("specification/releases.md")
JOBS = Page("guides/jobs.md")
CRASH = "echo DATABASE_URL is not set; exit 1"


@PAGE.followed("Update without downtime", "Preview and follow an update", "Pause an update", "When a release fails")
@pytest.mark.needs("git", "haproxy")
def test_updates_a_failure_and_rollbacks_lose_no_request(tmp_path):
    with reader_of(tmp_path, environment={}) as user, ExitStack() as stack:
        shop = PrebuiltShop(user)
        merge(shop.overlay, PAGE["Update without downtime"].yaml)
        shop.overlay["services"]["web"]["deploy"] = {"replicas": 3}
        user.type("stackd node update --entry on node1")
        shop.launch("1.4")
        requests = user.manager.host_of.call(lambda: stack.enter_context(Requests(8000)))

        shop.write("1.5")
        user.commit()
        assert shows("shop:1.4 ... shop:1.5", user.follow(PAGE["Preview and follow an update"], 0, 1))
        user.type("stackd sync shop")
        user.follow(PAGE["Pause an update"], 0)
        assert user.manager.services()["shop_web"].rollout.state == "paused"
        user.follow(PAGE["Pause an update"], 1)
        user.follow(PAGE["Preview and follow an update"], 2)
        assert user.images("shop_web") == ["shop:1.5"] * 3

        shop.push("1.6", script=CRASH)
        user.follow(PAGE["Preview and follow an update"], 2, code=6)
        for number, cause in enumerate(("DATABASE_URL", "exit (1)", "DATABASE_URL")):
            assert cause in user.follow(PAGE["When a release fails"], number)
        assert user.images("shop_web") == ["shop:1.5"] * 3

        user.type(f"{PAGE.quoted('git revert')} --no-edit HEAD; git push; stackd sync shop --wait")
        user.type("stackd service update shop_web --env-add TRIAL=1 --override")
        user.type(f"{REFERENCE.quoted('stackd service rollback shop_web')} --override")
        assert "TRIAL" not in user.type("stackd exec shop_web.1 env")
        assert (requests.failed, requests.answered > 0) == ([], True)


@PAGE.followed("Update without downtime")
@pytest.mark.needs("git", "haproxy")
def test_a_failed_release_is_rolled_back_except_for_services_with_data(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        shop = PrebuiltShop(user)
        merge(shop.overlay, PAGE["Update without downtime"].yaml)
        services = shop.overlay["services"]
        services["worker"] = {"build": ".", "command": ["./manage.py"], "volumes": ["uploads:/uploads"], "restart": "always"}
        user.type("stackd node update --entry on node1")
        shop.launch("1", manage=IDLE)

        shop.release("2", manage=CRASH, code=5)
        assert user.images("shop_web") == ["shop:2"]
        services["worker"]["x-stackd"] = {"volumes": {"shared": ["/uploads"]}}
        shop.release("3", manage=IDLE)
        shop.release("4", manage=CRASH, code=6)
        assert user.images("shop_web") == user.images("shop_worker") == ["shop:3"]

        services["db"]["environment"] = {"TUNED": "yes"}  # `web` sleeps, so that it crashes after this `db` has started
        shop.release("5", script=f"sleep 8; touch /uploads/new; {CRASH}", manage=IDLE, code=6)
        assert user.images("shop_web") == user.images("shop_worker") == ["shop:3"]
        assert "TUNED" in user.type("stackd exec shop_db env")
        assert "new" in user.type("stackd exec shop_web ls /uploads")

        services["db"]["command"] = ["false"]
        shop.release("6", manage=IDLE, code=6)
        assert (user.images("shop_web"), user.images("shop_db")) == (["shop:3"], ["postgres:15"])

        services["db"]["command"] = ["sh", "-c", f"touch {DATA}/converted; exit 1"]
        shop.release("7", manage=IDLE, code=5)
        user.type("stackd rollback shop")
        assert "converted" in user.type(f"stackd exec shop_db ls {DATA}")


@JOBS.followed("Run a migration before a release", "While a migration runs")
@pytest.mark.needs("git")
def test_a_release_waits_for_its_migration_which_may_fail_or_hang(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        user.image("broken:1", CRASH)
        user.write("broken/stack.yaml", one_service("broken:1"))
        assert "DATABASE_URL" in user.type(f"{PAGE.quoted('stackd apply --fail-fast')} -f broken", code=5)
        user.type("stackd stack rm broken")

        shop = PrebuiltShop(user)
        merge(shop.compose, JOBS["Run a migration before a release"].yaml)
        shop.launch("1.4")
        assert "no such column" in shop.release("1.5", manage="echo no such column; exit 1", code=6)
        merge(shop.overlay, JOBS["While a migration runs"].yaml)
        user.words["15m"] = "3s"
        assert "timed out" in shop.release("1.6", manage=IDLE, code=6)
        del user.words["15m"]
        shop.push("1.7", manage=IDLE)
        user.type("stackd sync shop")
        user.until(lambda: user.images("shop_migrate") == ["shop:1.7"], "the migration runs")
        user.type(JOBS.quoted("stackd run --stop"))
        user.until(lambda: "rolled back" in user.type("stackd history shop").splitlines()[2], "the stack is rolled back")
        assert user.images("shop_web") == ["shop:1.4"]
        shop.release("1.8")
        assert user.images("shop_web") == ["shop:1.8"]


@JOBS.followed("Run a smoke test after a release")
@PAGE.followed("Review the history", "Roll back a stack", "Try a failed release again")
@REFERENCE.followed("Rolling back a source")
@pytest.mark.needs("git")
def test_commits_are_compared_rolled_back_and_reverted_by_a_smoke_test(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        shop = PrebuiltShop(user)
        merge(shop.overlay, JOBS["Run a smoke test after a release"].yaml)
        user.image("busybox:latest")
        first = shop.launch("1.4")[:8]
        second = shop.push("1.5")[:8]
        user.type("stackd sync --wait")
        user.words |= {"8c0d2e1f": first, "3f2a91c0": second}
        for number, sample in enumerate((second, "shop_web", "shop:1.4 ... shop:1.5", "shop:1.4 ... shop:1.5")):
            assert shows(sample, user.follow(PAGE["Review the history"], number))

        assert shows("2 (current) ... shop:1.5", user.follow(PAGE["Roll back a stack"], 0))
        for number, version in ((1, "1.4"), (2, "1.5")):
            user.follow(PAGE["Roll back a stack"], number)
            user.type("stackd sync")
            assert user.images("shop_web") == [f"shop:{version}"]

        user.follow(PAGE["Roll back a stack"], 2, words={"--to 2": "--to 1"})
        assert user.images("shop_web") == ["shop:1.4"]
        user.follow(PAGE["Try a failed release again"])
        assert user.images("shop_web") == ["shop:1.5"]

        for number, version in enumerate(("1.5", "1.4", "1.5")):
            user.follow(REFERENCE["Rolling back a source"], number, words={"8c0d2e1f": second})
            assert user.images("shop_web") == [f"shop:{version}"]

        shop.release("1.6", script=serving("a release without /products"), code=6)
        user.until(lambda: user.images("shop_web") == ["shop:1.5"], "the release is reverted")
