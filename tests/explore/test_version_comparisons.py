"""A revert doesn't leave visitors with an old version that only fails, if the new one works. Nor does it act on less."""

import asyncio
import json
from unittest import mock

import pytest

from stackd.engine.admit.commands.releases import reinstatement
from stackd.engine.state.values.ready_checks import ReadyAnswer
from tests.explore.ready_support import Site
from tests.released.untidy.cluster import Program
from tests.support.builders.whole_release import DATA, JOB, MIGRATED
from tests.support.simulator.loop import run

SERVER = Program(ports=(8000,))
STOPS_FIRST = {"deploy": {"update_config": {"order": "stop-first"}}}
SLOW_TO_PROVE = {"depends_on": ["db"], "deploy": {"update_config": {"monitor": "30s"}}}
KEYS = pytest.mark.parametrize("ready", ["/up", None], ids=["declared", "guessed"])


class Shop(Site):
    """`web:N` answers 500 unless `db:N` runs, which has its password. `exporter:2` crashes after `crash_seconds`."""

    def __init__(self):
        super().__init__()
        self._programs = dict.fromkeys(("web", "db", "exporter", "api"), SERVER) | {"migrate": Program()}
        self.crash_seconds = 1
        self.answers = {}
        """The statuses of the images that don't follow the password."""
        self.crashing = {"exporter:2"}

    def status_of(self, process):
        image = process.container.image
        if not self.is_working(process):
            return 0
        if image in self.answers:
            return self.answers[image](process)
        return 200 if self.images("db") == [f"db:{image.partition(':')[2]}"] else 500

    async def ask(self, controller, _handle, request, _addresses):
        process = self._processes[controller._context.id]
        self.requests.append((process.container.image, request.path))
        await asyncio.sleep(0.01)
        status = self.status_of(process)
        return ReadyAnswer(path=request.path, asked_at=request.asked_at, status=status, error="" if status else "no response")

    def _on_start(self, host, container):
        super()._on_start(host, container)
        loop = asyncio.get_running_loop()
        if container.image in self.crashing:
            loop.call_later(self.crash_seconds, lambda: container.running and host.end(container, 1))
        elif container.image.startswith("migrate:"):
            loop.call_later(1, host.end, container, 0)

    def load_slowly(self, image, seconds=30):
        """Make a program load for so long that, by default, the revert comes before its first answer."""
        self._programs[image] = Program(ports=(8000,), load_seconds=seconds)

    def starts(self, image):
        return sum(process.container.image == image for process in self._processes.values())

    def releases(self):
        return len(self.simulated.view.stored_releases("shop"))


def shop(version, ready, *, web=None, route="shop.example.com:8000", **others):
    extension = {"route": route} | ({"ready": ready} if ready else {})
    services = {
        "db": {"image": f"db:{version}", **DATA},
        "web": {"image": f"web:{version}", "depends_on": ["db"], "x-stackd": extension, **(web or {})},
        "exporter": {"image": f"exporter:{version}", "depends_on": ["db"]},
    }
    services |= {name: {"image": f"{name}:{version}", **keys} for name, keys in others.items()}
    return json.dumps({"services": services, "volumes": {"data": {}, "files": {}}})


def play(story, *arguments, **options):
    """Run `story` with the cluster at version 1, and a function that releases version 2."""

    async def main():
        site = Shop()

        def release(*words, code=6):
            return site.apply(shop(2, *arguments, **options), "--timeout", "20m", *words, code=code)

        with mock.patch("stackd.agent.tasks.ready_probe.ask", site.ask):
            async with site.running():
                await site.apply(shop(1, *arguments, **options))
                await story(site, release)

    run(main())


def always(status):
    return lambda _process: status


@KEYS
@pytest.mark.parametrize("web", [{}, {"deploy": {"replicas": 3}}], ids=["one", "three"])
def test_a_new_version_that_has_not_answered_is_tried_beside_the_old_one_and_stays(ready, web):
    async def story(site, release):
        site.load_slowly("web:2")
        result = await release()
        assert site.starts("web:2") == len(site.images()) + 1
        assert {*site.images(), *site.images("db"), *site.images("exporter")} == {"web:2", "db:2", "exporter:1"}
        assert result.seconds < 110 + 35 * len(site.images())
        (problem,) = (problem for problem in await site.problems() if problem["kind"] == "revert-failed")
        assert f"answers GET {ready or '/'} with status 500" in problem["why"]
        site.requests.clear()
        await asyncio.sleep(100)
        assert (site.requests, site.releases()) == ([], 4)

    play(story, ready, web=web)


@KEYS
def test_a_new_version_that_serves_keeps_all_visitors(ready):
    async def story(site, release):
        site.crash_seconds = 20
        releasing = asyncio.create_task(release())
        new = await site.until_serving("web", "web:2")
        while len(site.of("web")) > 1:
            await asyncio.sleep(0.1)
        visiting = asyncio.create_task(site.visit())
        await releasing
        visiting.cancel()
        assert (site.of("web"), site.seen, site.starts("web:1")) == ([new], {200}, 2)

    play(story, ready, exporter=SLOW_TO_PROVE)


@KEYS
def test_a_stop_first_version_is_asked_before_it_stops_and_comes_back(ready):
    async def story(site, release):
        site.crash_seconds = 20
        await release()
        assert (site.images(), site.starts("web:2")) == (["web:2"], 2)

    play(story, ready, web=STOPS_FIRST, exporter=SLOW_TO_PROVE)


@KEYS
@pytest.mark.parametrize("seconds", [0, 45], ids=["at once", "after warming up"])
def test_an_old_version_that_works_stays(ready, seconds):
    async def story(site, release):
        began = site.now()
        site.crash_seconds = 20
        site.answers["web:1"] = lambda process: 500 if began < process.started_at > site.now() - seconds else 200
        result = await release()
        assert result.seconds < 65 + seconds
        site.requests.clear()
        await asyncio.sleep(100)
        assert (site.images(), site.releases(), site.requests) == (["web:1"], 3, [])

    play(story, ready, exporter=SLOW_TO_PROVE)


@pytest.mark.parametrize("status", [404, 0], ids=["404", "no HTTP"])
def test_without_the_key_only_5xx_counts_against_the_old_version(status):
    async def story(site, release):
        site.answers["web:1"] = always(status)
        site.crash_seconds = 20
        await release()
        assert (site.images(), site.releases()) == (["web:1"], 3)

    play(story, None, exporter=SLOW_TO_PROVE)


def test_an_old_version_that_never_answers_its_declared_request_gives_way():
    async def story(site, release):
        site.answers["web:1"] = lambda _process: 200 if site.images("db") == ["db:1"] else 0
        await release()
        assert site.images() == ["web:2"]

    play(story, "/up")


@KEYS
@pytest.mark.parametrize("fault", ["500", "crash"])
def test_a_trial_that_fails_gets_no_visitor_and_is_not_repeated(ready, fault):
    async def story(site, release):
        old = site.of("web")
        site.load_slowly("web:2")
        site.answers["web:2"] = always(500)
        releasing = asyncio.create_task(release())
        while site.releases() < 3:
            await asyncio.sleep(0.1)
        if fault == "crash":
            site.crashing.add("web:2")
        while not releasing.done():
            assert site.serving("web") == old
            await asyncio.sleep(0.5)
        await releasing
        await asyncio.sleep(200)
        assert (site.of("web"), site.releases()) == (old, 5)
        assert "revert-failed" not in [problem["kind"] for problem in await site.problems()]

    play(story, ready)


def test_a_site_that_fails_in_both_versions_side_by_side_stays_reverted():
    async def story(site, release):
        site.answers["web:2"] = always(500)
        await release()
        assert (site.images(), site.releases()) == (["web:1"], 3)

    play(story, None)


def test_the_old_version_is_judged_only_once_the_other_services_are_back():
    """The old `web` needs the old `api`, which loads for longer than `web` may fail."""

    async def story(site, release):
        site.load_slowly("api:1", 90)
        site.answers["web:1"] = lambda _: 200 if "api:1" in [api.container.image for api in site.serving("api")] else 500
        site.answers["web:2"] = always(200)
        site.crash_seconds = 20
        await release()
        assert (site.images(), site.images("api"), site.releases()) == (["web:1"], ["api:1"], 3)

    api = {"expose": [8000], "x-stackd": {"update": {"wait_for_ports": True}}}
    play(story, None, exporter=SLOW_TO_PROVE, api=api)


def test_the_request_has_the_path_of_the_route():
    async def story(site, release):
        await release()
        assert {path for _, path in site.requests} == {"/shop"}

    play(story, None, route={"host": "shop.example.com", "port": 8000, "path": "/shop"})


def test_no_version_is_tried_without_its_migration():
    async def story(site, release):
        site.crashing = {"migrate:2"}
        await release()
        await asyncio.sleep(200)
        assert site.starts("web:2") == 0

    play(story, None, web=MIGRATED, migrate=JOB | {"depends_on": ["db"]})


def test_no_version_returns_to_data_that_the_old_one_has_opened_since():
    async def story(site, release):
        site.crash_seconds = 20
        await release("--on-failure", "revert")
        await asyncio.sleep(200)
        assert (site.images(), site.starts("web:2")) == (["web:1"], 1)

    def broken_after_migration(site, release):
        site.answers["web:1"] = lambda _: 500 if site.starts("web:2") else 200
        return story(site, release)

    play(broken_after_migration, "/up", web={"volumes": ["files:/srv"]}, exporter=SLOW_TO_PROVE)


@pytest.mark.parametrize("command", ["rollback shop --to 1 --yes --detach", "service update shop_web --replicas 2 --detach"])
def test_nothing_is_reinstated_after_a_person_has_stepped_in(command):
    async def story(site, release):
        site.answers["web:1"] = always(500)
        await release("--detach", code=0)
        await asyncio.sleep(45)
        assert site.releases() == 3
        await site.expect(0, site.run(*command.split()))
        await asyncio.sleep(300)
        assert set(site.images()) == {"web:1"}

    play(story, None)


@pytest.mark.parametrize(("status", "image"), [(500, "web:2"), (200, "web:1")])
def test_a_new_leader_judges_by_new_answers(status, image):
    async def story(site, release):
        await release("--detach", code=0)
        await asyncio.sleep(45)
        await site.simulated.kill_manager()
        site.answers["web:1"] = always(status)
        await asyncio.sleep(70)
        await site.simulated.start_manager()
        await asyncio.sleep(150)
        assert site.images() == [image]

    play(story, None)


def test_a_fix_during_the_comparison_is_an_ordinary_release():
    async def story(site, release):
        await release("--detach", code=0)
        await asyncio.sleep(45)
        assert (await site.apply(shop(3, None))).seconds < 60
        await asyncio.sleep(100)
        assert (site.images(), await site.problems()) == (["web:3"], [])

    play(story, None)


@KEYS
@pytest.mark.parametrize("web", [{}, STOPS_FIRST], ids=["start-first", "stop-first"])
def test_the_new_version_stays_if_another_old_version_crashes_until_its_deadline(ready, web):
    async def story(site, release):
        site.crash_seconds = 20
        site.crashing.add("exporter:1")
        await release(code=5)
        assert site.images() == ["web:2"], "the command has ended before the comparison"
        await asyncio.sleep(900)
        assert site.images() == ["web:2"]

    play(story, ready, web=web, exporter={"deploy": {"update_config": {"monitor": "30s", "order": "stop-first"}}})


def test_a_command_does_not_wait_for_a_reinstatement_that_has_met_an_internal_error():
    async def story(site, release):
        site.crash_seconds = 20
        with mock.patch.object(reinstatement, "_reinstate", side_effect=ZeroDivisionError):
            result = await release()
        assert result.seconds < 300
        assert site.releases() == 3

    play(story, "/up", exporter=SLOW_TO_PROVE)


def test_a_guessed_request_is_not_repeated_within_a_round():
    async def story(site, release):
        site.crash_seconds = 20
        await release()
        assert site.images() == ["web:2"]
        assert site.requests.count(("web:2", "/")) == 2

    play(story, None, exporter=SLOW_TO_PROVE)


@pytest.mark.parametrize(("migrates", "image"), [(False, "web:1"), (True, "web:2")])
def test_nothing_is_guessed_after_a_revert_that_leaves_nothing_new(migrates, image):
    async def story(site, _release):
        site.crash_seconds = 20
        site.answers = {"web:1": always(500), "web:2": always(200)}
        await site.apply(shop(2, None, **keys).replace("db:2", "db:1"), "--timeout", "20m", code=6)
        assert (site.images(), bool(site.requests)) == ([image], migrates)

    keys = {"exporter": SLOW_TO_PROVE}
    if migrates:
        keys |= {"web": MIGRATED, "migrate": JOB | {"depends_on": ["db"]}}
    play(story, None, **keys)


def test_a_revert_exits_with_5_while_another_stack_of_its_deployment_is_down(tmp_path):
    async def main():
        site = Shop()
        site.crashing = {"db:2", "exporter:2"}
        async with site.running():
            for version, code in ((1, 0), (2, 5)):
                (tmp_path / "blog.yaml").write_text(json.dumps({"services": {"api": {"image": f"exporter:{version}"}}}))
                store = {"services": {"db": {"image": f"db:{version}", **DATA}}, "volumes": {"data": {}}}
                (tmp_path / "store.yaml").write_text(json.dumps(store))
                result = await site.expect(code, site.run("apply", "-f", str(tmp_path), "--timeout", "20m"))
            assert "may be down: store_db" in " ".join(result.output.split())
            assert "exporter:1" in {process.container.image for process in site.processes()}

    run(main())
