import pytest

from tests.manual.machines import task_ids
from tests.manual.pages import Page
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import running

PAGE = Page("guides/canaries.md")
SHOP = "registry.example.com/shop"


@PAGE.followed()
@pytest.mark.needs("haproxy")
def test_a_canary_is_reached_by_its_header_and_is_aborted_or_continued(tmp_path):
    def deploy(version, *options):
        settings = {"time: 2m}": "time: 2m, then: wait}", "shop.example.com:8000": "shop.test:8000", ":1.5": f":{version}"}
        user.write("shop.yaml", PAGE["Add a canary"], settings)
        return " ".join(["stackd apply -f shop.yaml", *options])

    with reader_of(tmp_path, environment={}) as user:
        for version in ("1.4", "1.5", "1.6"):
            user.image(f"{SHOP}:{version}", serving(version))
        user.resolve("shop.test")
        user.words["shop.example.com"] = "shop.test"
        user.type("stackd node update --entry on node1")
        user.type(deploy("1.4"))
        user.type("stackd trust --print > root.pem; export CURL_CA_BUNDLE=~/root.pem; echo silent > .curlrc")
        user.until(lambda: user.get("https://shop.test") == "1.4", "the route is served")
        assert user.follow(PAGE["Decide yourself"]) == "1.4\n"

        with running(user, deploy("1.5")) as output:
            user.until(lambda: user.follow(PAGE["Decide yourself"]) == "1.5\n", "the header leads to the canary")
            assert user.images("shop_web") == ["shop:1.4"] * 3 + ["shop:1.5"]
            assert set(user.get("'https://shop.test/?[1-40]'").split()) == {"1.4", "1.5"}
            user.until(lambda: PAGE["Add a canary", 1].shown_in(output(), "0:48", "212", "3 of 655"), "apply shows progress")
        with_canary = task_ids(user, "shop_web")
        user.follow(PAGE["Decide yourself", 1], 1)
        user.until(lambda: user.images("shop_web") == ["shop:1.4"] * 3, "the canary is stopped")
        assert task_ids(user, "shop_web") < with_canary

        user.type(deploy("1.6", "--detach"))
        user.until(lambda: "shop:1.6" in user.images("shop_web"), "a new canary runs")
        user.follow(PAGE["Decide yourself", 1], 0)
        user.until(lambda: user.images("shop_web") == ["shop:1.6"] * 3, "all tasks are replaced")
