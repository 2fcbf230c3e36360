"""Staging and production, deployed from the same files, are compared before either runs."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.cli.environment_overlaps import local_overlaps
from stackd.cli.stack_files import check_stacks
from stackd.cli.stack_selection import StackSelection
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app

LISTED = "environments: {staging: {}, production: {}}"
STOPS = f"{LISTED}\non_error: stop"
ROUTE = app(more="x-stackd: {route: 'shop.test:80'}")
SHARED = {
    "host name shop.test": ROUTE,
    "host name a.test": app(more="labels: {traefik.http.routers.a.rule: Host(`a.test`)}"),
    "host name b.test": app(more="deploy: {labels: {caddy: b.test, caddy.reverse_proxy: '{{upstreams 80}}'}}"),
    "port 8080/tcp": app(more="ports: ['8080:80']"),
    "volume shop_data": app(more="volumes: ['data:/data']") + "volumes: {data: {name: shop_data}}",
    "directory /srv/shop": app(more="volumes: ['/srv/shop:/data']"),
}
APART = (
    app(more="x-stackd: {route: '${STACKD_ENVIRONMENT}.test:80'}, ports: [80], volumes: ['data:/data', '/etc/ssl:/ssl:ro']")
    + "volumes: {data: {}}"
)


async def staging_of(manager, *, with_production=True):
    staging = await PlannedSource(manager, "staging").add(environment="staging", suffix="-staging")
    if with_production:
        await PlannedSource(manager, "production").add(environment="production", after="staging")
    return staging


@pytest.mark.parametrize("what", [*SHARED, ""])
def test_validate_names_what_two_environments_would_share(what: str, tmp_path) -> None:
    (tmp_path / ".stackd.yaml").write_text(LISTED)
    (tmp_path / "shop.yaml").write_text(SHARED.get(what, APART))
    found = local_overlaps(StackSelection(paths=(str(tmp_path),)), {})
    assert [(one.message.partition("share the ")[2], one.severity) for one in found] == [(what, "warning")] * bool(what)


@pytest.mark.parametrize("what", SHARED)
def test_staging_cannot_take_what_the_files_of_production_name(what: str) -> None:
    async def story(manager) -> None:
        staging = await staging_of(manager)
        await staging.push({".stackd.yaml": LISTED, "shop.yaml": APART, "other.yaml": app()})
        staging.commit({".stackd.yaml": STOPS, "shop.yaml": SHARED[what]})
        plan = await staging.plan()
        assert f"would take the {what} from the environment production" in plan.refused
        assert any(f"would share the {what}" in one.message for one in plan.warnings)
        with pytest.raises(StackdError, match=what):
            await staging.sync()
        staging.commit({".stackd.yaml": LISTED})
        assert (await staging.plan()).skipped == ("shop-staging",)

    play(story)


def test_staging_keeps_what_it_has_and_without_a_second_source_only_host_names_are_reserved() -> None:
    async def story(manager) -> None:
        staging = await staging_of(manager, with_production=False)
        staging.commit({".stackd.yaml": STOPS, "shop.yaml": ROUTE})
        assert "shop.test" in (await staging.plan()).refused
        await staging.push({"shop.yaml": SHARED["port 8080/tcp"]})
        await PlannedSource(manager, "production").add(environment="production", after="staging")
        staging.commit({"shop.yaml": app("app:2", "ports: ['8080:80']")})
        assert (await staging.plan()).changes

    play(story)


@pytest.mark.parametrize(("overlay", "warns"), [("{}", True), ("{env_file: .env.staging}", False)])
def test_env_file_with_only_the_base_values_gets_a_warning(overlay: str, warns: bool, tmp_path) -> None:
    files = {"shop.yaml": app(more="env_file: ./.env"), "shop.staging.yaml": f"services: {{web: {overlay}}}"}
    for name, text in (files | {".env": "DB=production", ".env.staging": "DB=staging"}).items():
        (tmp_path / name).write_text(text)
    found = check_stacks(StackSelection(paths=(str(tmp_path),), environment="staging"), {})
    assert [one.code for one in found.problems] == ["environment.shared"] * warns
