"""An environment's stacks find each other, and reach another's networks, secrets or keys only if their files say so."""

from __future__ import annotations

from contextlib import contextmanager
from unittest.mock import patch

import pytest

from stackd.api.control.file_keys import ADD_FILE_KEY, AddFileKeyRequest
from stackd.api.control.service import APPLY, STATUS, ApplyRequest, StackOrigin
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.base.time import HOUR
from stackd.engine.admit.inputs import RaiseLevel
from stackd.engine.state.releases.history import current_manifest
from stackd.manager.rebuild.gaps import rebuild_plan
from stackd.manager.rebuild.trial import RebuildTrial
from tests.support.builders.live_manager import ANN, play
from tests.support.builders.planned_source import app
from tests.support.builders.spec import load
from tests.support.builders.variables import IDENTITY, encrypted
from tests.unit.manager.sources.upgrade.upgraded_source import UpgradedSource

pytestmark = pytest.mark.slow

ENVIRONMENTS = "environments: {staging: {}, production: {}}\n"
PLATFORM = app("db:1", "secrets: [password], configs: [hosts]") + (
    "secrets: {password: {file: password.txt}}\nconfigs: {hosts: {content: db}}\n"
)
FIXED = PLATFORM + "networks: {default: {name: platform}}\n"
OF_PRODUCTION = {"platform_default", "platform_password", "platform_hosts"}
OF_STAGING = {"platform-staging_default", "platform-staging_password", "platform-staging_hosts"}
SHARED = "x-stackd: {shared_names: [platform_hosts, platform_default, platform_password]}"


def orders(image: str = "app:1", network: str = "platform_default") -> str:
    return app(image, "secrets: [password], configs: [hosts]") + (
        f"networks: {{default: {{name: {network}, external: true}}}}\n"
        "secrets: {password: {name: platform_password, external: true}}\n"
        "configs: {hosts: {name: platform_hosts, external: true}}\n"
    )


def guest(network: str, image: str = "app:1") -> str:
    return app(image) + f"networks: {{default: {{name: {network}, external: true}}}}\n"


class Company:
    """Production and staging from one repository."""

    def __init__(self, manager) -> None:
        self.manager = manager
        self.production, self.staging = UpgradedSource(manager, "production"), UpgradedSource(manager, "staging")

    async def add(self, level: int = 0) -> Company:
        await self.production.add(level=level, environment="production")
        await self.staging.add(level=level, environment="staging", suffix="-staging")
        for source in (self.production, self.staging):
            source.commit({".stackd.yaml": ENVIRONMENTS, "password.txt": "secret"})
            source.restart()
        return self

    async def push(self, settings: str = "", files: dict[str, str] | None = None, **stacks: str) -> None:
        for source in (self.production, self.staging):
            source.commit(files or {})
            await source.change(settings and ENVIRONMENTS + settings, **stacks)

    @contextmanager
    def previous_release(self):
        with (
            patch("stackd.manager.sources.commit.with_environment_names", lambda _view, _source, snapshot: snapshot),
            patch("stackd.manager.sources.deciding.hazard_stops.crossing_hazards", return_value={}),
            patch("stackd.manager.sources.deciding.hazard_stops.new_inheritance", return_value={}),
            self.staging.previous_release(),
        ):
            yield

    def uses(self, stack: str) -> set[str]:
        task = self.staging.spec(f"{stack}_web")
        return {
            *(attachment.network for attachment in task.networks),
            *(file.source for file in (*task.container.secrets, *task.container.configs)),
        }

    def stops(self) -> dict[str, list[str]]:
        return {file.stack: [reason.code for reason in file.reasons] for file in self.staging.status.skipped if file.stack}

    async def crossings(self) -> dict[str, str]:
        problems = (await self.manager.calls.call(STATUS, Empty(), ANN)).problems
        return {one.stack: one.next for one in problems if (one.kind, one.code) == ("hazard", "environment.crossed")}

    async def rebuild_gaps(self) -> list[str]:
        live, key = self.manager.view, self.manager.key
        snapshots = {source.name: await source.snapshot() for source in (self.production, self.staging)}
        plan = rebuild_plan(live, RebuildTrial(live, key).run(snapshots), snapshots, {}, key)
        return [f"{gap.subject}: {gap.why}" for gap in plan.gaps if gap.kind == "stack"]


def with_company(story, level: int = 0) -> None:
    async def main(manager):
        await story(await Company(manager).add(level))

    play(main)


def test_each_environment_uses_the_network_secret_and_config_of_its_own_platform():
    async def story(company):
        await company.push(platform=PLATFORM, orders=orders())
        assert (company.uses("orders"), company.uses("orders-staging")) == (OF_PRODUCTION, OF_STAGING)
        await company.push(platform="services: [", orders=orders("app:2"))
        assert (company.staging.images()["orders-staging"], company.uses("orders-staging")) == ("app:2", OF_STAGING)
        assert not await company.crossings()

    with_company(story)


def test_fixed_name_gets_the_suffix_also_if_staging_comes_first():
    async def story(company):
        labelled = guest("platform").replace("{image", "{labels: {traefik.docker.network: platform}, image")
        await company.staging.change(platform=FIXED, orders=labelled)
        await company.push(platform=FIXED, orders=labelled)
        assert (company.uses("orders"), company.uses("orders-staging")) == ({"platform"}, {"platform-staging"})
        assert "platform-staging" in company.uses("platform-staging")
        assert company.staging.spec("orders-staging_web").container.labels == (("traefik.docker.network", "platform-staging"),)
        assert await company.rebuild_gaps() == []

    with_company(story)


def test_names_that_have_the_suffix_stay_and_writing_one_out_changes_nothing():
    async def story(company):
        name = "'net_${STACKD_ENVIRONMENT}'"
        await company.push(platform=PLATFORM, orders=orders(), cache=app() + f"networks: {{default: {{name: {name}}}}}")
        await company.push(blog=guest(name))
        assert company.uses("blog-staging") == {"net_staging"}
        tasks = company.staging.tasks()
        await company.push(
            files={"orders.staging.yaml": "networks: {default: {name: platform-staging_default, external: true}}"}
        )
        assert (company.staging.replaced_since(tasks), company.stops()) == (set(), {})

    with_company(story)


def test_name_with_the_environment_stays_whatever_the_suffix_so_that_another_source_finds_it():
    async def story(manager):
        name = "'${STACKD_ENVIRONMENT}_backend'"
        platform = await UpgradedSource(manager, "platform").add(environment="staging", suffix="-stg")
        shop = await UpgradedSource(manager, "shop").add(environment="staging", suffix="-stg", location="other")
        await platform.push({".stackd.yaml": ENVIRONMENTS, "db.yaml": app() + f"networks: {{default: {{name: {name}}}}}"})
        await shop.push({".stackd.yaml": ENVIRONMENTS, "shop.yaml": guest(name)})
        assert (set(manager.view.networks), shop.images()["shop-stg"]) == ({"staging_backend"}, "app:1")

    play(story)


@pytest.mark.parametrize(("line", "name"), [("", "platform-stg"), ("x-stackd: {shared_names: [platform]}", "platform")])
def test_stack_of_another_source_is_told_that_a_fixed_name_has_got_the_suffix(line, name):
    async def story(manager):
        platform = await UpgradedSource(manager, "platform").add(suffix="-stg")
        shop = await UpgradedSource(manager, "shop").add(suffix="-stg", location="other")
        defining = app() + "networks: {default: {name: platform}}\n"
        await platform.push({"db.yaml": defining})
        with pytest.raises(StackdError) as refused:
            await shop.push({"shop.yaml": guest("platform")})
        assert "to use platform-stg of this environment" in refused.value.hint
        await platform.push({"db.yaml": defining + line})
        await shop.push({"shop.yaml": guest(name)})
        assert shop.images()["shop-stg"] == "app:1"

    play(story)


@pytest.mark.parametrize("origin", [{"location": "other"}, {"path": "infrastructure"}])
def test_network_that_the_source_does_not_define_stays_shared(origin):
    async def story(company):
        edge = await UpgradedSource(company.manager, "edge").add(**origin)
        await edge.push({f"{origin.get('path', '')}/proxy.yaml".lstrip("/"): app()})
        await company.push(orders=guest("proxy_default"))
        assert company.uses("orders-staging") == {"proxy_default"}
        assert not await company.crossings()

    with_company(story)


@pytest.mark.parametrize("answer", [{"orders": orders() + SHARED}, {"platform": PLATFORM + SHARED}], ids=["user", "owner"])
def test_stack_asks_if_only_production_has_what_it_uses(answer):
    async def story(company):
        await company.push("stacks: {platform: {only: [production]}}", platform=PLATFORM, orders=orders(), blog=app())
        assert company.stops() == {"orders-staging": ["environment.crossed"]}
        assert SHARED in company.staging.error.message
        assert company.staging.images() == {"blog-staging": "app:1"}
        await company.push(**answer)
        assert (company.uses("orders-staging"), company.stops(), await company.crossings()) == (OF_PRODUCTION, {}, {})

    with_company(story)


@pytest.mark.parametrize(("answer", "names"), [("x-stackd: {shared_names: []}", OF_STAGING), (SHARED, OF_PRODUCTION)])
def test_stack_that_runs_on_productions_network_stays_there_until_its_next_change_asks(answer, names):
    async def story(company):
        with company.previous_release():
            await company.push(platform=PLATFORM, orders=orders(), blog=app())
        tasks = company.staging.tasks()
        await company.staging.poll()
        await company.staging.finish_upgrade()
        await company.staging.sync_by_hand()
        await company.push(blog=app("app:2"))
        await company.staging.reread()
        assert (company.staging.replaced_since(tasks), company.stops()) == ({"blog_web", "blog-staging_web"}, {})
        assert answer in (await company.crossings())["orders-staging"]
        switch = "orders-staging: it would switch from the network platform_default to platform-staging_default"
        assert switch in await company.rebuild_gaps()

        await company.push(orders=orders("app:2"))
        assert company.stops() == {"orders-staging": ["environment.crossed"]}
        assert company.staging.images()["orders-staging"] == "app:1"
        await company.push(orders=orders("app:2") + answer)
        assert (company.staging.images()["orders-staging"], company.uses("orders-staging")) == ("app:2", names)
        assert not await company.crossings()
        assert switch not in await company.rebuild_gaps()

    with_company(story, OLDEST_LEVEL)


def test_fixed_name_that_runs_is_never_renamed():
    async def story(company):
        with company.previous_release():
            await company.staging.change(platform=FIXED, orders=guest("platform"))
        await company.staging.finish_upgrade()
        await company.staging.change(platform=FIXED.replace("db:1", "db:2"), orders=guest("platform", "app:2"))
        await company.staging.change(blog=guest("platform"))
        assert company.staging.images() == {"platform-staging": "db:2", "orders-staging": "app:2", "blog-staging": "app:1"}
        assert (set(company.manager.view.networks), await company.crossings()) == ({"platform"}, {})
        assert "platform-staging: it would switch from the network platform to platform-staging" in await company.rebuild_gaps()

    with_company(story, OLDEST_LEVEL)


# `apply`


async def apply(manager, name: str, text: str, repository: str = "", **options) -> str:
    """Deploy a stack, and return the code of its refusal, if any."""
    await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
    origins = (StackOrigin(stack=name, checkout=repository),) if repository else ()
    request = ApplyRequest(stacks=(load(text, name=name).spec,), files=("stack.yaml",), origins=origins, **options)
    try:
        await manager.calls.call(APPLY, request, ANN)
    except StackdError as error:
        return error.code
    await manager.settle()
    return ""


@pytest.mark.parametrize("preview_ns", [0, HOUR])
def test_stack_that_is_applied_alone_finds_its_environment(preview_ns):
    async def story(manager):
        platform = app() + "networks: {default: {name: platform}}"
        assert await apply(manager, "platform", platform) == ""
        assert await apply(manager, "platform-pr-7", platform, suffix="-pr-7", preview_ns=preview_ns) == ""
        assert await apply(manager, "orders-pr-7", guest("platform"), suffix="-pr-7", preview_ns=preview_ns) == ""
        assert [external.name for external in current_manifest(manager.view, "orders-pr-7").externals] == ["platform-pr-7"]

    play(story)


@pytest.mark.parametrize(("preview_ns", "name"), [(0, "test_net"), (HOUR, "test_net-7")])
def test_name_with_the_environment_gets_the_suffix_only_in_a_preview(preview_ns, name):
    async def story(manager):
        text = app() + "networks: {default: {name: test_net}}"
        assert await apply(manager, "shop-7", text, environment="test", suffix="-7", preview_ns=preview_ns) == ""
        assert set(manager.view.networks) == {name}

    play(story)


@pytest.mark.parametrize(
    ("owner", "repository", "line", "code"),
    [
        (app(), "/ops", "", "environment.crossed"),
        (app(), "", "", "environment.crossed"),
        (app(), "/ops", "x-stackd: {shared_names: [platform_default]}", ""),
        (app(), "/other", "", ""),
        (app(more="ports: ['443:443']"), "/ops", "", ""),
    ],
    ids=["same repository", "no repository", "meant", "other repository", "proxy"],
)
def test_single_preview_asks_before_it_joins_productions_network(owner, repository, line, code):
    async def story(manager):
        assert await apply(manager, "platform", owner, repository) == ""
        assert await apply(manager, "orders-pr-7", guest("platform_default") + line, "/ops", preview_ns=HOUR) == code

    play(story)


def test_only_a_changed_apply_asks_about_a_network_that_the_stack_runs_on():
    async def story(manager):
        await apply(manager, "platform", app())
        with patch("stackd.manager.deploy.apply.crossing_hazards", return_value={}):
            await apply(manager, "orders-staging", guest("platform_default"), suffix="-staging")
        await apply(manager, "platform-staging", app(), suffix="-staging")
        tasks = list(manager.tasks("orders-staging_web"))
        assert await apply(manager, "orders-staging", guest("platform_default"), suffix="-staging") == ""
        assert (
            await apply(manager, "orders-staging", guest("platform_default", "app:2"), suffix="-staging")
            == "environment.crossed"
        )
        assert list(manager.tasks("orders-staging_web")) == tasks

    play(story)


# `.env.enc`

LIVE = encrypted("PAYMENT=live\nMAIL=live\nTAG=1", "TAG").decode()
TEST = encrypted("PAYMENT=test").decode()
SHOP = app(more="environment: [PAYMENT, TAG]")


def with_key(story, level: int = 0) -> None:
    async def main(company):
        await company.manager.calls.call(ADD_FILE_KEY, AddFileKeyRequest(identity=IDENTITY), ANN)
        await story(company)

    with_company(main, level)


@pytest.mark.parametrize(
    ("files", "shop", "is_stopped"),
    [
        ({}, SHOP, True),
        ({}, app(more="env_file: .env") + "x-stackd: {dialect: compose}", True),
        ({}, app(more="env_file: .env.enc"), True),
        ({".env.staging.enc": TEST}, SHOP, False),
        ({".env.production.enc": TEST}, SHOP, False),
        ({}, SHOP + "x-stackd: {inherits: [PAYMENT]}", False),
        ({}, app(more="environment: [TAG]"), False),
    ],
    ids=["variable", "env_file", "literal env_file", "own value", "production has its own", "meant", "not encrypted"],
)
def test_source_with_a_suffix_asks_before_it_gets_productions_encrypted_values(files, shop, is_stopped):
    async def story(company):
        await company.push(files={".env.enc": LIVE} | files, shop=shop)
        assert company.production.images() == {"shop": "app:1"}
        assert company.stops() == ({"shop-staging": ["environment.inherited"]} if is_stopped else {})
        assert bool(company.staging.images()) != is_stopped

    with_key(story)


@pytest.mark.parametrize("shop", [SHOP, app(more="env_file: .env.enc")], ids=["variable", "env_file"])
def test_value_that_staging_runs_with_stops_no_change_but_a_further_one_does(shop):
    async def story(company):
        with company.previous_release():
            await company.push(files={".env.enc": LIVE}, shop=shop)
        await company.staging.finish_upgrade()
        await company.push(shop=shop.replace("app:1", "app:2"))
        assert (company.staging.images(), company.stops()) == ({"shop-staging": "app:2"}, {})
        await company.push(
            files={".env.enc": encrypted("PAYMENT=live\nTAG=1\nSMS=live", "TAG").decode()}, shop=shop.replace("TAG", "SMS")
        )
        assert "from .env.enc: SMS (" in company.staging.error.message

    with_key(story, OLDEST_LEVEL)
