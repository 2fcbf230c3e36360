"""The hazards of ports, routes and host folders stop `plan`, `apply` and a source alike. Their harmless twins don't."""

from __future__ import annotations

import json
from contextlib import nullcontext

import pytest
from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import ReportTasks
from stackd.engine.state.values.data_identity import DataMount
from stackd.manager.cluster.first_entry import check_first_entry
from stackd.manager.views.hazards.reports import hazard_problems
from tests.support.builders.hazard_cases import (
    ACME,
    DATABASE,
    HOST,
    PROXY,
    route,
    set_up,
    stack,
    stops_of,
    stops_on_new_cluster,
    traefik,
)
from tests.support.builders.live_manager import NODE, play
from tests.support.builders.managed_cluster import ManagedCluster
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.spec import load


@pytest.mark.parametrize(
    ("service", "stops"),
    [
        (DATABASE, True),
        ({"image": "docker.io/bitnami/redis:7", "ports": ["6380"]}, True),
        ({"image": "mcr.microsoft.com/mssql/server", "ports": [{"target": 1433, "published": 1433, "mode": "host"}]}, True),
        (DATABASE | {"ports": ["127.0.0.1:5432:5432"]}, False),
        (DATABASE | {"ports": ["0.0.0.0:5432:5432"]}, False),
        ({"image": "redis", "ports": ["127.0.0.1::6379"]}, False),
        ({"image": "mongo-express", "ports": ["8081:8081"]}, False),
        ({"image": "prometheuscommunity/postgres-exporter", "ports": ["9187:9187"]}, False),
        ({"image": "eclipse-mosquitto", "ports": ["1883:1883"]}, False),
        ({"image": "shop:postgres", "ports": ["5432:5432"]}, False),
    ],
)
def test_port_of_a_database_needs_an_address(service, stops):
    assert stops_on_new_cluster(stack(service)) == ["deploy.port.database"] * stops


def test_port_of_a_database_needs_none_in_a_private_cluster():
    assert stops_on_new_cluster(stack(DATABASE), address="192.168.1.7") == []


def test_listed_port_is_chosen_and_a_file_that_stops_listing_it_opens_nothing():
    async def story(manager):
        await set_up(manager)
        assert await stops_of(manager, stack(DATABASE, **{"x-stackd": {"public_ports": ["web:5432"]}})) == []
        await manager.apply(load(stack(DATABASE)).spec)
        assert [problem.code for problem in hazard_problems(manager.view)] == ["deploy.port.database"]

    play(story)


def test_port_that_is_open_already_blocks_no_other_change():
    async def story(manager):
        await manager.apply(load(stack(DATABASE)).spec)
        await set_up(manager)
        assert (await manager.apply(load(stack(DATABASE | {"image": "postgres:16.1"})).spec)).changed

    play(story)


INTERNAL = "routers.a.entrypoints=internal"
TWIN = f"routers.b.rule=Host(`{HOST}`) routers.b.entrypoints=web"
REDIRECT = "routers.b.middlewares=up middlewares.up.redirectscheme.scheme=https"
OFFICE = "middlewares.office.ipallowlist.sourcerange=10.0.0.0/8"


@pytest.mark.parametrize(
    ("labels", "stops"),
    [
        (INTERNAL, True),
        (f"{INTERNAL} routers.a.middlewares=undefined", True),
        (f"{INTERNAL} {TWIN} {REDIRECT}", True),
        (f"{INTERNAL} routers.b.rule=Host(`{HOST}`)&&PathPrefix(`/api`)", True),
        ("", False),
        ("routers.a.entrypoints=internal,websecure", False),
        ("routers.a.entrypoints=web-insecure", False),
        (f"{INTERNAL} routers.a.middlewares=office {OFFICE}", False),
        (f"{INTERNAL} routers.a.middlewares=all middlewares.all.chain.middlewares=office {OFFICE}", False),
        (f"{INTERNAL} {TWIN}", False),
    ],
)
def test_router_for_an_unknown_entry_point_stops_unless_it_is_restricted_or_public_anyway(labels, stops):
    assert stops_on_new_cluster(stack(traefik(labels)), ACME) == ["deploy.route.entry_point"] * stops


def test_allowlist_of_another_stack_restricts_a_router():
    async def story(manager):
        await set_up(manager)
        await manager.apply(load(stack({"labels": [f"traefik.http.{OFFICE}"]}, "edge")).spec)
        assert await stops_of(manager, stack(traefik(f"{INTERNAL} routers.a.middlewares=office@docker"))) == []

    play(story)


PUBLISHED = {"ports": ["8080:80"]}
OFFICE_ONLY = route({"allow": ["10.0.0.0/8"]})


@pytest.mark.parametrize(
    ("service", "cluster", "stops"),
    [
        (OFFICE_ONLY | PUBLISHED, {}, True),
        (traefik(f"routers.a.middlewares=office {OFFICE}") | PUBLISHED, {}, True),
        (OFFICE_ONLY | {"ports": ["127.0.0.1:8080:80"]}, {}, False),
        (OFFICE_ONLY | {"ports": ["0.0.0.0:8080:80"]}, {}, False),
        (OFFICE_ONLY | {"ports": ["2222:22", "80:80/udp"]}, {}, False),
        (route({}) | PUBLISHED, {}, False),
        (OFFICE_ONLY | PUBLISHED, {"address": "192.168.1.7"}, False),
        (OFFICE_ONLY | PUBLISHED, {"entry": "off"}, False),
    ],
)
def test_port_that_a_route_protects_needs_an_address(service, cluster, stops):
    assert stops_on_new_cluster(stack(service), ACME, **cluster) == ["deploy.port.protected"] * stops


SERVER = {"image": "postgres:16", "volumes": ["data:/var/lib/postgresql/data"]}


@pytest.mark.parametrize(
    ("second", "stops"),
    [
        ({}, True),
        ({"image": "postgres:17", "command": "postgres -c fsync=off"}, True),
        ({"volumes": ["other:/var/lib/postgresql/data"]}, False),
        ({"volumes": ["data:/var/lib/postgresql/data:ro"]}, False),
        ({"command": "sh /backup.sh"}, False),
        ({"image": "pgbackrest:2"}, False),
        ({"deploy": {"replicas": 0}}, False),
        ({"deploy": {"mode": "replicated-job"}}, False),
        ({"deploy": {"placement": {"constraints": ["node.hostname == host2"]}}}, False),
        ({"x-stackd": {"volumes": {"shared": True}}}, False),
    ],
)
def test_two_database_servers_need_two_volumes(second, stops):
    text = json.dumps(
        {"name": "shop", "services": {"db": SERVER, "db2": SERVER | second}, "volumes": {"data": {}, "other": {}}}
    )
    assert stops_on_new_cluster(text) == ["volume.second_database"] * stops


SECURE = "routers.a.entrypoints=websecure"


@pytest.mark.parametrize(
    ("service", "inputs", "stops"),
    [
        (route({"hsts": True}), (), True),
        (traefik(SECURE), (), True),
        (traefik(f"{SECURE} {TWIN} {REDIRECT}"), (), True),
        (route({"hsts": True, "host": "*.example.org"}), (ACME,), True),
        (route({"hsts": True}), (ACME,), False),
        (route({"hsts": True}), (PROXY,), False),
        (route({}), (), False),
        (route({"forward_auth": "http://sso:9091/check", "tls": "off"}), (), False),
        (route({"tls": "own"}, {"path": "/admin", "hsts": True}), (), False),
        (traefik(SECURE, "admin.localhost"), (), False),
        (traefik(f"{SECURE} {TWIN}"), (), False),
    ],
)
def test_https_only_route_stops_if_it_can_get_no_certificate(service, inputs, stops):
    assert stops_on_new_cluster(stack(service), *inputs) == ["deploy.route.no_certificate"] * stops


LOGIN = "routers.a.middlewares=sso middlewares.sso.forwardauth.address=http://sso:9091/check"
OLD_LOGIN = [f"traefik.frontend.rule=Host:{HOST}", "traefik.port=80", "traefik.frontend.auth.forward.address=http://sso:9091/"]


@pytest.mark.parametrize(
    ("service", "inputs", "stops"),
    [
        (traefik(LOGIN), (), True),
        (traefik(f"{LOGIN} routers.a.entrypoints=web"), (), True),
        (traefik(f"{LOGIN} routers.a.entrypoints=web,websecure"), (), True),
        ({"labels": OLD_LOGIN}, (), True),
        (traefik(LOGIN), (ACME,), False),
        (traefik(LOGIN), (PROXY,), False),
        (traefik(LOGIN, "admin.localhost"), (), False),
        (traefik(f"{LOGIN} routers.a.tls=false"), (), False),
        (traefik(f"{LOGIN} routers.a.tls=false routers.a.entrypoints=web,websecure"), (), False),
        ({"labels": [*OLD_LOGIN, "traefik.frontend.entryPoints=http"]}, (), False),
        (traefik(f"routers.a.middlewares=office {OFFICE}"), (), False),
    ],
)
def test_login_stops_if_it_would_stay_in_clear_text_and_no_label_says_so(service, inputs, stops):
    assert stops_on_new_cluster(stack(service), *inputs) == ["deploy.route.clear_login"] * stops


def test_labels_for_the_users_own_proxy_stop_nothing():
    assert stops_on_new_cluster(stack(traefik(f"{INTERNAL} routers.a.tls=true")), entry="off") == []


def test_source_names_all_hazards_of_a_stack_at_once():
    async def story(manager):
        await set_up(manager)
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": stack({"volumes": ["data:/data"]}, volumes={"data": {}})})
        service = DATABASE | traefik(f"{INTERNAL} routers.a.tls=true") | {"volumes": ["orders:/data"]}
        with pytest.raises(StackdError) as refusal:
            await source.push({"shop.yaml": stack(service, volumes={"orders": {}})})
        for words in ("is a database", "entry point internal", "no certificate", "empty volume"):
            assert words in refusal.value.message
        assert source.images() == {"shop": "web:1"}

    play(story)


def test_source_deploys_a_stopped_route_after_the_commands_of_the_hint():
    async def story(manager):
        await set_up(manager)
        source = await PlannedSource(manager).add()
        await source.push({"shop.yaml": stack({})})
        with pytest.raises(StackdError) as refusal:
            await source.push({"shop.yaml": stack(route({"hsts": True}) | {"image": "web:2"})})
        assert "--acme-email ADDRESS`, and then `stackd sync main`" in f"{refusal.value} {refusal.value.hint}"
        await manager.submit(ACME)
        await source.sync(force=True)
        assert source.images() == {"shop": "web:2"}

    play(story)


def test_commit_may_bring_a_route_together_with_the_means_to_certify_it():
    async def story(manager):
        await set_up(manager)
        source = await ManagedCluster(manager).add("https://git.test/ops.git", manages_cluster=True, needs_approval=True)
        settings = "settings: {ingress: {trusted_proxies: [10.0.0.0/8]}}"
        source.commit(
            {"shop.yaml": stack(route({"hsts": True})), ".stackd-cluster.yaml": "settings: {ingress: {access_log: true}}"}
        )
        assert "no certificate" in repr(await source.plan())
        source.commit({".stackd-cluster.yaml": settings})
        plan = await source.plan()
        assert (plan.refused, plan.skipped, [service.action for service in plan.services]) == ("", (), ["create"])

    play(story)


WRITER = {"volumes": ["/srv/db:/data"]}
SHARES = {"x-stackd": {"volumes": {"shared": ["/data"]}}}


async def first_writer(manager, service=WRITER, *, is_folder=True):
    source = await PlannedSource(manager, "first").add()
    await source.push({"shop.yaml": stack(service)})
    if is_folder:
        (task,) = manager.tasks()
        status = replace(manager.view.status_of(task.id), data=(DataMount(name="/srv/db", target="/data"),))
        await manager.submit(ReportTasks(node_id=NODE, statuses=(status,)))
        assert manager.view.copies_of("/srv/db")
    return source


@pytest.mark.parametrize(
    ("first", "second", "stops"),
    [
        (WRITER, WRITER, True),
        (WRITER, {"volumes": ["/srv//db/:/files"]}, True),
        (WRITER | SHARES, WRITER, True),
        (WRITER, WRITER | SHARES, False),
        (WRITER, {"volumes": ["/srv/db:/data:ro"]}, False),
        (WRITER, {"volumes": ["/srv:/data"]}, False),
        (WRITER, WRITER | {"deploy": {"placement": {"constraints": ["node.hostname == host2"]}}}, False),
    ],
)
def test_folder_that_another_source_writes_stops_a_second_writer(first, second, stops):
    async def story(manager):
        await first_writer(manager, first)
        source = await PlannedSource(manager, "second").add("y")
        source.commit({"blog.yaml": stack(second, "blog")})
        if stops:
            with pytest.raises(StackdError, match='/srv/db writable, although source "first" keeps data in it'):
                await source.sync()
        else:
            await source.sync()
        assert bool(source.images()) != stops
        assert not list(hazard_problems(manager.view))

    play(story)


def test_choice_to_share_the_folder_of_a_database_is_one_that_the_loader_accepts():
    async def story(manager):
        await first_writer(manager)
        second = {"volumes": ["/srv/db:/var/lib/mysql"]}
        (violation,) = (await manager.plan(load(stack(second, "blog")).spec)).violations
        assert "{volumes: {shared: true}}" in violation.hint
        assert await stops_of(manager, stack(second | {"x-stackd": {"volumes": {"shared": True}}}, "blog")) == []

    play(story)


def test_file_and_a_folder_of_the_same_source_stop_nothing():
    async def of_same_source(manager):
        source = await first_writer(manager)
        assert await stops_of(manager, stack(WRITER, "wiki")) == ["volume.other_source"]
        await source.push({"blog.yaml": stack(WRITER, "blog")})
        assert source.images().keys() == {"shop", "blog"}

    async def with_file(manager):
        await first_writer(manager, is_folder=False)
        assert await stops_of(manager, stack(WRITER, "wiki")) == []

    play(of_same_source)
    play(with_file)


@pytest.mark.parametrize(("entry_point", "stops"), [("internal", True), ("web", False)])
def test_first_entry_node_does_not_publish_an_internal_route_that_already_runs(entry_point, stops):
    async def story(manager):
        await set_up(manager, entry="off")
        await manager.apply(load(stack(traefik(f"routers.a.entrypoints={entry_point}"))).spec)
        with pytest.raises(StackdError, match="entry point internal") if stops else nullcontext():
            check_first_entry(manager.view)

    play(story)


@pytest.mark.parametrize(
    ("image", "path", "stops"),
    [
        ("clickhouse/clickhouse-server:25", "/var/lib/clickhouse", True),
        ("mcr.microsoft.com/mssql/server:2022-latest", "/var/opt/mssql", True),
        ("mongodb/mongodb-community-server", "/data/db", True),
        ("altinity/clickhouse-backup", "/var/lib/clickhouse", False),
        ("acme/server", "/var/opt/mssql", False),
    ],
)
def test_server_is_recognized_by_the_name_that_its_maker_gives_the_image(image, path, stops):
    server = {"image": image, "volumes": [f"data:{path}"]}
    text = json.dumps({"name": "shop", "services": {"db": server, "db2": server}, "volumes": {"data": {}}})
    assert stops_on_new_cluster(text) == ["volume.second_database"] * stops
