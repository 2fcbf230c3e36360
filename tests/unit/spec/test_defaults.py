"""Tests of the `defaults` line: what it fills in, and where it doesn't."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.errors import SpecErrors
from stackd.base.levels import required_level
from stackd.base.time import MILLISECOND, MINUTE, SECOND
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import read_settings
from stackd.gitops.settings.partial import load_valid_settings
from stackd.gitops.trees.directory import DirectoryTree
from stackd.spec.files import DictFiles
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.spec import problem_of, service_file
from tests.unit.spec.defaults_support import updates, web

ROUTE = "x-stackd: {route: 'shop.example.com:80'}\n"


def test_usual_service_gets_exactly_the_keys_of_the_table():
    written_out = """
    healthcheck: {test: check, start_interval: 500ms, start_period: 30s}
    deploy: {update_config: {order: start-first, failure_action: rollback}, rollback_config: {order: start-first}}
    x-stackd:
      {route: 'shop.example.com:80', executor: container, pin_image: true, max_restart_delay: 1m,
      update: {max_crashes: 3, switch_at_once: true}}
    """
    expected = replace(web(written_out, line=""), corrections=("switch_at_once",), loose_pins=("pin_image",))
    assert web(ROUTE + "healthcheck: {test: check}") == expected
    assert updates(web(ROUTE, line="")) == ("stop-first", "stop-first", "pause")


def test_newer_value_fills_in_what_the_older_one_does():
    newer = web(ROUTE, line='x-stackd: {defaults: "1.3"}\n')
    assert updates(newer) == ("start-first", "start-first", "rollback")
    assert read_settings(b"defaults: 1.3").skips_errors


@pytest.mark.parametrize("mounts", ["[]", "[/srv/data:/data]"])
def test_explicit_keys_win(mounts):
    explicit = f"""
    volumes: {mounts}
    healthcheck: {{test: check, start_interval: 0s}}
    deploy: {{replicas: 3, update_config: {{order: stop-first, failure_action: pause}}, restart_policy: {{delay: 0s}}}}
    x-stackd:
      route: shop.example.com:80
      executor: auto
      pin_image: false
      fence: false
      unhealthy: replace
      update: {{max_crashes: 0, group: ""}}
      volumes: {{when_lost: restore, host_folders: synced}}
    """
    assert web(explicit) == web(explicit, line="")


@pytest.mark.parametrize(
    ("settings", "rest"),
    [
        (ROUTE + "volumes: [data:/data]", "volumes: {data: {}}"),
        (ROUTE + "volumes: [data:/data]", "volumes: {data: {driver: nfs}}"),
        (ROUTE + "volumes: [/data]", ""),
        (ROUTE + "volumes: [./data:/data]", ""),
        (ROUTE + "volumes_from: [db]", "  db: {image: db, volumes: [/srv/db:/data]}"),
        ("x-stackd: {route: 'shop.example.com:80', fence: true}", ""),
    ],
)
def test_service_with_data_neither_runs_twice_nor_rolls_back(settings, rest):
    service = web(settings + "\nhealthcheck: {test: check}", rest)
    assert updates(service) == ("stop-first", "stop-first", "pause")
    assert not service.task.container.healthcheck.start_interval_ns


@pytest.mark.parametrize(
    ("settings", "rest"),
    [
        ("", ""),
        ("labels: {team: web}", ""),
        (ROUTE + "ports: [{target: 80, published: 81, mode: host}]", ""),
        (ROUTE + "devices: [/dev/ttyUSB0]", ""),
        (ROUTE + "mac_address: '02:00:00:00:00:01'", ""),
        (ROUTE + "volumes: ['data:/data:ro']", "volumes: {data: {}}"),
        (ROUTE, "  vpn: {image: vpn, network_mode: 'service:web'}"),
    ],
)
def test_start_first_needs_a_route_and_nothing_exclusive(settings, rest):
    assert updates(web(settings, rest)) == ("stop-first", "stop-first", "rollback")


def test_proxy_labels_are_a_route_and_read_only_files_are_no_data():
    labels = "{traefik.http.routers.a.rule: 'Host(`a.example.com`)', traefik.http.services.a.loadbalancer.server.port: 80}"
    service = web(f"labels: {labels}\nvolumes: ['./site.conf:/site.conf:ro', {{type: tmpfs, target: /tmp}}]")
    assert updates(service) == ("start-first", "start-first", "rollback")


@pytest.mark.parametrize(
    ("check", "interval", "period"),
    [
        ("{test: check, interval: 1h}", 500 * MILLISECOND, MINUTE),
        ("{start_period: 9s}", 500 * MILLISECOND, 9 * SECOND),
        ("{test: check, interval: 200ms}", 0, 0),
        ("{test: check, start_period: 0s}", 0, 0),
        ("{retries: 9}", 0, 0),
        ("{test: [NONE]}", 0, 0),
    ],
)
def test_start_interval_comes_with_a_period_in_which_docker_uses_it(check, interval, period):
    found = web(f"healthcheck: {check}").task.container.healthcheck
    assert (found.start_interval_ns, found.start_period_ns) == (interval, period)


def test_replicas_with_data_are_members_that_stay_with_it():
    service = web("volumes: [/srv/kv:/data]\ndeploy: {replicas: 3}\nx-stackd: {volumes: {when_lost: restore}}")
    assert (service.settings.update_group, service.settings.host_folders) == ("web", "local")
    assert (service.task.unhealthy, service.task.fence) == ("keep", True)
    single = web("volumes: [/srv/kv:/data]", "  db: {image: db, x-stackd: {update: {group: web}}}")
    assert single.settings.update_group not in ("", "web")
    assert single.task.unhealthy != "keep"


def test_crashes_are_limited_only_where_the_dependencies_are_known():
    assert [web(own, "  db: {image: db}").settings.max_crashes for own in ("", "depends_on: [db]")] == [0, 3]


def test_under_compose_only_the_filled_keys_yield_to_an_images_volume():
    line = "x-stackd: {defaults: 1.2, dialect: compose}"
    service = web(ROUTE + "deploy: {update_config: {failure_action: rollback}}", line=line)
    assert service.settings.unless_data == ("update_config.order", "rollback_config.order")
    awaits = "  app: {image: app, depends_on: {web: {condition: service_completed_successfully}}}"
    job = web("volumes: [/srv/db:/data]", awaits, line).settings
    assert (job.mode, job.update_group) == ("replicated-job", "")


@pytest.mark.parametrize(
    ("value", "message"),
    [('"1.4"', "needs stackd 1.4"), ("1.20", "needs stackd 1.20"), ("1.1", "no defaults"), ("", "no defaults"), ("[]", "1.3")],
)
def test_unknown_value_is_refused_in_both_files(value, message):
    assert message in problem_of(service_file(rest=f"x-stackd:\n  defaults: {value}")).message
    for text in (f"defaults: {value}", f"stacks:\n  shop:\n    defaults: {value}"):
        with pytest.raises(SpecErrors) as refused:
            read_settings(text.encode())
        assert [message in one.message for one in refused.value.problems] == [True]
        assert [one.severity for one in load_valid_settings(DictFiles({".stackd.yaml": text.encode()}))[1]] == ["error"]


def test_line_at_the_top_of_the_settings_lets_stacks_fail_and_pass_alone():
    texts = (b"defaults: 1.2", b"{defaults: '1.2', on_error: stop}", b"stacks: {shop: {defaults: '1.2'}}")
    found = [(one.skips_errors, one.promotes_stacks) for one in map(read_settings, texts)]
    assert found == [(True, True), (False, True), (False, False)]


def test_defaults_of_the_settings_are_chosen_after_the_overlay_is_merged(tmp_path):
    (tmp_path / ".stackd.yaml").write_text("{stacks: {shop: {defaults: 1.2}}, environments: {test: {}, live: {}}}")
    (tmp_path / "blog.yaml").write_text(service_file())
    (tmp_path / "store.yaml").write_text(service_file(rest="name: shop"))
    (tmp_path / "store.live.yaml").write_text(service_file("volumes: [/srv/data:/data]"))

    def actions(environment):
        read = StackReader({}, named_environment=NamedEnvironment(environment, "")).read(DirectoryTree(tmp_path), "ops")
        return {one.spec.name: one.spec.services[0].settings.update.failure_action for one in read.stacks}

    assert (actions("test"), actions("live")) == ({"blog": "pause", "shop": "rollback"}, {"blog": "pause", "shop": "pause"})


@pytest.mark.parametrize(
    ("settings", "logs_and_caches", "members"),
    [
        ("volumes: [/srv/logs:/var/log/nginx/]", "disposable", "with-data"),
        ("volumes: [/cache]", None, "with-data"),
        ("volumes: [/srv/logs:/var/log/nginx, /srv/db:/data]", "disposable", None),
        ("volumes: [/srv/db:/data]", None, None),
        ("volumes: [/srv/c:/cache]\nx-stackd: {volumes: {host_folders: local}, update: {group: web}}", "data", None),
    ],
)
def test_the_lines_own_pin_and_group_leave_out_logs_and_caches(settings, logs_and_caches, members):
    service = web(settings)
    assert (service.settings.logs_and_caches, service.settings.members) == (logs_and_caches, members)
    assert updates(service) == ("stop-first", "stop-first", "pause")
    assert required_level(service.without_corrections(service.settings)).level == 8


def test_only_the_pins_that_the_file_omits_are_loose():
    folder = "volumes: ['/srv/tmp:/tmp']\n"
    assert web(folder).loose_pins == ("pin_image", "host_folders")
    assert web(folder + "x-stackd: {pin_image: true, volumes: {host_folders: local}}").loose_pins == ()


def test_keys_that_the_file_sets_are_no_corrections():
    keys = "{volumes: {logs_and_caches: disposable}, update: {members: never}, hold_connections: true}"
    service = web(f"volumes: [/srv/c:/cache]\nx-stackd: {keys}")
    assert service.without_corrections(service.settings) == service.settings


@pytest.mark.parametrize(
    ("settings", "version", "expected"),
    [
        (ROUTE, "1.3", MINUTE),
        (ROUTE, "1.2", 0),
        ("", "1.3", 0),
        ("volumes: [/srv/data:/data]\ndeploy: {update_config: {order: start-first}}", "1.3", MINUTE),
        ("x-stackd: {route: 'shop.example.com:80', drain_time: 5s}", "1.3", 0),
        ("x-stackd: {route: 'shop.example.com:80', update: {finish_time: 0s}}", "1.3", 0),
    ],
)
def test_requests_get_a_minute_with_start_first_unless_the_file_sets_a_time(settings, version, expected):
    assert web(settings, line=f'x-stackd: {{defaults: "{version}"}}\n').settings.finish_time_ns == expected
