from contextlib import ExitStack

import pytest

from tests.manual.pages import Page, shows
from tests.manual.reader import IDLE, reader_of, serving
from tests.manual.surroundings import clone, one_service, push
from tests.support.clients.steady_requests import Requests

PAGE = Page("guides/updates-and-rollbacks.md")
REFERENCE = Page("specification/releases.md")
SHOP = "registry.example.com/shop"
WEB = f"mkdir -p /tmp/www; echo ok >/tmp/www/up; {serving('hello')}"
CRASH = "echo DATABASE_URL is not set; exit 1"


@PAGE.followed("Update without downtime", "Preview and follow an update", "Pause an update", "When a release fails")
@pytest.mark.needs("git", "haproxy")
def test_updates_a_failure_and_rollbacks_lose_no_request(tmp_path):
    def edit(version):
        stack = PAGE["Update without downtime"].yaml
        stack["services"]["web"] |= {"image": f"{SHOP}:{version}", "ports": ["8000:8000"]}
        user.write("ops/shop.yaml", stack)

    with reader_of(tmp_path, environment={}) as user, ExitStack() as stack:
        for version, script in (("1.4", WEB), ("1.5", WEB), ("1.6", CRASH)):
            user.image(f"{SHOP}:{version}", script)
        clone(user)
        edit("1.4")
        push(user)
        user.type("stackd node update --entry on node1; stackd source add ops --git ~/git/ops.git; stackd sync --wait")
        requests = user.manager.host_of.call(lambda: stack.enter_context(Requests(8000)))

        edit("1.5")
        user.commit()
        assert shows("shop:1.4 ... shop:1.5", user.follow(PAGE["Preview and follow an update"], 0, 1))
        user.type("stackd sync ops")
        user.follow(PAGE["Pause an update"], 0)
        assert user.manager.services()["shop_web"].rollout.state == "paused"
        user.follow(PAGE["Pause an update"], 1)
        user.follow(PAGE["Preview and follow an update"], 2)
        assert user.images("shop_web") == ["shop:1.5"] * 3

        edit("1.6")
        push(user)
        user.follow(PAGE["Preview and follow an update"], 2, code=6)
        for number, cause in enumerate(("DATABASE_URL", "exit (1)", "DATABASE_URL")):
            assert cause in user.follow(PAGE["When a release fails"], number)
        assert user.images("shop_web") == ["shop:1.5"] * 3

        user.type(f"{PAGE.quoted('git revert')} --no-edit HEAD; git push; stackd sync ops --wait")
        user.type("stackd service update shop_web --env-add TRIAL=1 --override")
        user.type(f"{REFERENCE.quoted('stackd service rollback shop_web')} --override")
        assert "TRIAL" not in user.type("stackd exec shop_web.1 env")
        assert (requests.failed, requests.answered > 0) == ([], True)


@PAGE.followed("Run a migration before a release", "While a migration runs")
def test_a_release_waits_for_its_migration_which_may_fail_or_hang(tmp_path):
    def deploy(version, migration, *options, code=0):
        user.image(f"{SHOP}:{version}", WEB, {"migrate": migration})
        user.words["shop:1.4"] = f"shop:{version}"
        user.write("shop.yaml", PAGE["Run a migration before a release"])
        user.write("limit.yaml", PAGE["While a migration runs"], {"15m": "3s"})
        return user.type(" ".join(["stackd apply -p shop -f shop.yaml", *options]), code=code)

    with reader_of(tmp_path, environment={}) as user:
        user.image("broken:1", CRASH)
        user.write("shop/stack.yaml", one_service("broken:1"))
        assert "DATABASE_URL" in user.type(f"{PAGE.quoted('stackd apply --fail-fast')} -f shop", code=5)

        deploy("1.4", "true")
        assert "no such column" in deploy("1.5", "echo no such column; exit 1", code=6)
        assert "timed out" in deploy("1.6", IDLE, "-f limit.yaml", code=6)
        deploy("1.7", IDLE, "--detach")
        user.until(lambda: user.images("shop_migrate") == ["shop:1.7"], "the migration runs")
        user.type(PAGE.quoted("stackd run --stop"))
        user.until(lambda: "rolled back" in user.type("stackd history shop").splitlines()[2], "the stack is rolled back")
        assert user.images("shop_web") == ["shop:1.4"]
        deploy("1.8", "true")
        assert user.images("shop_web") == ["shop:1.8"]


@PAGE.followed("Run a smoke test after a release", "Review the history", "Roll back a stack", "Try a failed release again")
@REFERENCE.followed("Rolling back a source")
@pytest.mark.needs("git")
def test_commits_are_compared_rolled_back_and_reverted_by_a_smoke_test(tmp_path):
    def release(version, script=WEB):
        user.image(f"{SHOP}:{version}", script)
        user.write("ops/shop.yaml", PAGE["Run a smoke test after a release"], {"1.4": version})
        return push(user)[:8]

    with reader_of(tmp_path, environment={}) as user:
        clone(user)
        user.image("busybox:latest")
        first = release("1.4")
        user.type("stackd source add ops --git ~/git/ops.git; stackd sync --wait")
        second = release("1.5")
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

        release("1.6", serving("a release without /up"))
        user.type("stackd sync --wait", code=6)
        user.until(lambda: user.images("shop_web") == ["shop:1.5"], "the release is reverted")
