import pytest

from tests.manual.pages import Page
from tests.manual.reader import reader_of, serving
from tests.manual.surroundings import certificate, clone, one_service, push, service

PAGE = Page("guides/environments.md")
TITLE = "Environments, promotion and previews"


def lay_out(user):
    """Create the files that the page lists, with the differences that it shows."""
    user.image("app:1", serving("$SITE"))
    clone(user)
    contents = {
        "shop/stack.yaml": {"services": {"web": service("app:1", environment={"SITE": "$SITE"}), "db": service("app:1")}},
        "shop/stack.staging.yaml": {"services": {"web": {"environment": {"LOG": "debug"}}}},
        "shop/stack.production.yaml": {"services": {"web": {"deploy": {"replicas": 3}}}},
        "shop/.env": "SITE=base",
        "shop/.env.staging": "SITE=shop",
        "shop/.env.production": "SITE=shop",
    }
    for name in PAGE[TITLE].text.split():
        user.write(f"ops/{name}", contents[name])
    user.write("ops/mailcatcher/stack.yaml", one_service("app:1"))
    user.write("ops/.stackd.yaml", PAGE["List the environments"])


@PAGE.followed(TITLE, "Overlays", "List the environments", "Two environments on one cluster", "Promotion")
@pytest.mark.needs("git")
def test_a_commit_goes_through_staging_to_production(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        lay_out(user)
        merged = user.follow(PAGE["Overlays"], 0)
        assert ("LOG: debug" in merged, "SITE: shop" in merged) == (True, True)
        user.follow(PAGE["Overlays"], 1)
        commit = push(user)
        user.words |= {"3f2a91c07be1": commit[:12], "8c0d2e1f55a0": commit[:12], "3f2a91c0": commit[:8]}
        user.follow(PAGE[TITLE, 1])
        user.type("stackd user add ci --role deployer | stackd context add staging -")
        user.follow(PAGE["Promotion", 1])
        assert user.type("git -C ~/git/ops.git rev-parse production").strip() == commit
        assert set(user.manager.services()) == {"shop-staging_web", "shop-staging_db", "mailcatcher-staging_web"}

        user.until(lambda: "minutes left" in str(user.manager.status().problems), "production waits")
        assert "2 to create" in user.follow(PAGE["Promotion"], varying=["12 minutes"])
        assert len(user.images("shop_web")) == 3
        user.follow(PAGE["Two environments on one cluster"])


@PAGE.followed("Previews")
@pytest.mark.needs("git", "haproxy")
def test_a_preview_is_served_at_the_printed_address(tmp_path):
    with reader_of(tmp_path, environment={}) as user:
        lay_out(user)
        user.write("ops/shop/stack.preview.yaml", PAGE["Previews", 1])
        certificate(user, "*.preview.example.com")
        user.resolve("pr-7.preview.example.com")
        user.type("cat ~/chain.pem ~/key.pem | stackd secret create preview-wildcard -; stackd node update --entry on node1")
        output = user.follow(PAGE["Previews"], varying=["6.1s", "Tuesday 2027-03-02 14:02"])
        assert output.count("https://pr-7.preview.example.com") == 1
        user.until(lambda: user.get("--cacert ~/chain.pem https://pr-7.preview.example.com") == "base", "the preview answers")
        user.type(PAGE.quoted("stackd stack rm"))
        user.until(lambda: not user.manager.services(), "the preview is removed")
