"""If a service must stay for its data and visitors are served, only the failed services return."""

import asyncio

import pytest

from tests.support.builders.whole_release import DATA, JOB, PUBLISHED, images, release, stack

SLOW = {"deploy": {"update_config": {"monitor": "40s"}}}
NEEDS_API = PUBLISHED | {"depends_on": ["api"]}


def shop(version, web=PUBLISHED, **others):
    services = {"web": (f"web:{version}", web), "db": (f"db:{version}", DATA)}
    services |= {name: f"{name}:{version}" for name in ("api", "worker")} | others
    return stack(**{name: service for name, service in services.items() if service})


def versions(team, name="shop"):
    return " ".join(sorted(images(team, name).values()))


@pytest.mark.parametrize(
    ("web", "how"),
    [(PUBLISHED, "commit"), (PUBLISHED | SLOW, "sync"), (PUBLISHED | {"depends_on": ["worker"]}, "commit"), ({}, "sync")],
    ids=["published", "still starting", "depends on the worker", "no route"],
)
def test_broken_worker_returns_alone_and_the_rest_is_named(tell, web, how):
    async def story(team):
        await team.push(shop=shop(1, web))
        error = await release(team, shop(2, web, worker="bad"), 6, how)
        assert versions(team) == "api:2 db:2 web:2 worker:1"
        for text in (error, await team.run("status")):
            assert "still on the failed release 3: shop_api, shop_web" in text
            assert "`stackd rollback shop`" in text
        assert "rollback to 2, except for api, db, web" in await team.run("history shop")
        await team.run("rollback shop --yes", 0)
        assert versions(team) == "api:1 db:1 web:1 worker:1"

    tell(story)


@pytest.mark.parametrize("broken", [{"api": "bad"}, {"smoke": ("bad", JOB)}], ids=["inner tier", "job"])
def test_all_return_if_visitors_or_a_job_are_affected(tell, broken):
    async def story(team):
        await team.push(shop=shop(1, NEEDS_API))
        await release(team, shop(2, NEEDS_API, **broken), 6)
        assert versions(team) == "api:1 db:2 web:1 worker:1"

    tell(story)


def test_smoke_test_that_fails_after_the_worker_still_decides(tell):
    async def story(team):
        smoke = ("bad", JOB | {"depends_on": {"web": {"condition": "service_healthy"}}})
        await team.push(shop=shop(1))
        await release(team, shop(2, PUBLISHED | SLOW, worker="bad", smoke=smoke), 6)
        assert versions(team) == "api:1 db:2 web:1 worker:1"

    tell(story)


def test_all_return_if_no_service_stays_for_its_data(tell):
    async def story(team):
        await team.push(shop=shop(1))
        await release(team, shop(2, worker="bad", db=("db:1", DATA)), 6)
        assert versions(team) == "api:1 db:1 web:1 worker:1"

    tell(story)


def test_service_that_waits_for_the_broken_one_holds_up_no_result(tell):
    async def story(team):
        waits = {"depends_on": {"worker": {"condition": "service_healthy"}}}
        await team.push(shop=shop(1, api=("api:1", waits)))
        await release(team, shop(2, api=("api:2", waits), worker="bad"), 6)
        assert versions(team) == "api:1 db:2 web:2 worker:1"

    tell(story)


def test_renamed_worker_that_fails_gets_its_old_name_back(tell):
    async def story(team):
        await team.push(shop=shop(1))
        await release(team, shop(2, worker=None, jobs=("bad", {"depends_on": ["db"]})), 6)
        assert versions(team) == "api:2 db:2 web:2 worker:1"

    tell(story)


def test_site_stays_with_its_store_if_the_worker_of_another_stack_fails(tell):
    async def story(team):
        await team.push(shop=shop(1), blog=stack(worker="worker:1"))
        await team.wait(await team.commit(shop=shop(2, PUBLISHED | SLOW), blog=stack(worker="bad")), 6)
        assert (versions(team), versions(team, "blog")) == ("api:2 db:2 web:2 worker:2", "worker:1")
        assert team.manager.view.stored_releases("blog")[-2].cause.service == "blog_worker"

    tell(story)


@pytest.mark.parametrize("settings", ["", "on_failure: revert"])
def test_second_bad_push_does_not_return_to_half_of_the_first(tell, settings):
    async def story(team):
        lingers = {"deploy": {"rollback_config": {"monitor": "40s"}}}
        await team.push(shop=stack(web=("web:1", lingers), worker="worker:1"))
        await team.commit(shop=stack(web=("bad", lingers), worker="worker:2"))
        await team.run("sync main")
        await asyncio.sleep(20)
        assert versions(team) == "web:1 worker:2"
        await release(team, stack(web=("bad", lingers), worker="worker:3"), 6)
        assert versions(team) == "web:1 worker:1"

    tell(story, settings)
