import pytest

from tests.manual.machines import task_ids
from tests.manual.pages import Page
from tests.manual.prebuilt_shop import PrebuiltShop, merge
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import running

PAGE = Page("guides/updates-and-rollbacks.md")


@PAGE.followed("Canaries", "Decide yourself")
@pytest.mark.needs("git", "haproxy")
def test_a_canary_is_reached_by_its_header_and_is_aborted_or_continued(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        shop = PrebuiltShop(user)
        merge(shop.overlay, PAGE["Update without downtime"].yaml)
        merge(shop.overlay, PAGE["Canaries"].yaml)
        shop.write("1.3")
        assert "spec.canary.conflict" in user.attempt("stackd validate --git -f .").stdout

        settings = shop.overlay["services"]["web"]["x-stackd"]
        settings["update"]["canary"]["then"] = "wait"
        del settings["volumes"]
        del shop.compose["services"]["web"]["volumes"]
        del shop.compose["services"]["web"]["ports"]
        user.resolve("shop.test")
        user.type("stackd node update --entry on node1")
        shop.launch("1.4", script=serving("1.4"))
        user.type("stackd trust --print > ~/root.pem; export CURL_CA_BUNDLE=~/root.pem; echo silent > ~/.curlrc")
        user.until(lambda: user.get("https://shop.test") == "1.4", "the route is served")
        assert user.follow(PAGE["Decide yourself"]) == "1.4\n"

        shop.push("1.5", script=serving("1.5"))
        with running(user, "stackd sync shop --wait") as output:
            user.until(lambda: user.follow(PAGE["Decide yourself"]) == "1.5\n", "the header leads to the canary")
            assert user.images("shop_web") == ["shop:1.4"] * 3 + ["shop:1.5"]
            assert set(user.get("'https://shop.test/?[1-40]'").split()) == {"1.4", "1.5"}
            user.until(lambda: PAGE["Canaries", 1].shown_in(output(), "0:48", "212", "3 of 655"), "sync shows progress")
        with_canary = task_ids(user, "shop_web")
        user.follow(PAGE["Decide yourself", 1], 1)
        user.until(lambda: user.images("shop_web") == ["shop:1.4"] * 3, "the canary is stopped")
        assert task_ids(user, "shop_web") < with_canary

        shop.push("1.6", script=serving("1.6"))
        user.type("stackd sync shop")
        user.until(lambda: "shop:1.6" in user.images("shop_web"), "a new canary runs")
        user.follow(PAGE["Decide yourself", 1], 0)
        user.until(lambda: user.images("shop_web") == ["shop:1.6"] * 3, "all tasks are replaced")
