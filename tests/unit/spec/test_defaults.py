"""Tests of the defaults: what they fill in, and where they don't."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors
from stackd.base.time import MILLISECOND, MINUTE, SECOND
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import StackRules, read_settings
from stackd.gitops.trees.directory import DirectoryTree
from stackd.spec.files import DictFiles
from stackd.spec.load import load_document
from stackd.spec.load_context import LoadContext
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.render import render
from stackd.spec.schema_check import stack_editor_warnings
from tests.support.builders.spec import load, problem_of, service_file
from tests.unit.spec.defaults_support import updates, web

ROUTE = "x-stackd: {route: 'shop.example.com:80'}\n"


def document_of(text):
    return load_document(text.encode(), LoadContext("stack.yaml", "shop", DictFiles({}), {}))


def test_usual_service_gets_exactly_the_keys_of_the_table():
    loaded = document_of(service_file(ROUTE + "healthcheck: {test: check}"))
    filled, written = (render(document, "/srv", {})["services"]["web"] for document in (loaded.document, loaded.written))
    assert (written["healthcheck"].keys(), written["x-stackd"].keys(), "deploy" in written) == ({"test"}, {"route"}, False)
    assert filled["healthcheck"] == written["healthcheck"] | {"start_interval": "500ms", "start_period": "30s"}
    assert filled["deploy"] == {
        "update_config": {"order": "start-first", "failure_action": "rollback"},
        "rollback_config": {"order": "start-first"},
    }
    assert filled["x-stackd"] == written["x-stackd"] | {
        "executor": "container",
        "on_failure": "revert-unless-data",
        "max_restart_delay": "1m0s",
        "update": {
            "max_crashes": 3,
            "switch_at_once": True,
            "finish_time": "1m0s",
            "unless_data": ["rollback_config.order", "update_config.failure_action", "update_config.order"],
        },
    }


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ("restart: always", True),
        ("deploy: {restart_policy: {max_attempts: 3}}", True),
        ("deploy: {restart_policy: {delay: 5s}}", False),
        ("deploy: {mode: replicated-job}", False),
    ],
)
def test_lasting_service_restarts_at_once_unless_it_has_a_delay(keys, expected):
    (service,) = load(service_file(keys)).spec.services
    assert (service.settings.restarts_at_once, service.task.restart.delay_ns) == (expected, 5 * SECOND)


@pytest.mark.parametrize("mounts", ["[]", "[/srv/data:/data]"])
def test_explicit_keys_win(mounts):
    explicit = f"""
    volumes: {mounts}
    healthcheck: {{test: check, start_interval: 0s}}
    deploy: {{replicas: 3, update_config: {{order: stop-first, failure_action: pause}}, restart_policy: {{delay: 0s}}}}
    x-stackd:
      route: shop.example.com:80
      executor: auto
      on_failure: revert-unless-data
      pin_image: false
      fence: false
      unhealthy: replace
      update: {{max_crashes: 0, group: ""}}
      volumes: {{when_lost: restore, host_folders: synced}}
    """
    loaded = document_of(service_file(explicit))
    assert loaded.problems.errors() == ()
    assert loaded.document == loaded.written


@pytest.mark.parametrize("action", ["pause", "continue"])
def test_written_failure_action_also_keeps_the_service_out_of_its_stacks_revert(action):
    settings = web(ROUTE + f"deploy: {{update_config: {{failure_action: {action}}}}}").settings
    assert (settings.update.failure_action, settings.on_failure) == (action, "keep")


@pytest.mark.parametrize(
    ("deploy", "update", "rollback"),
    [
        ("{}", (1, 0), (1, 0)),
        ("{update_config: {parallelism: 0, delay: 9s}}", (0, 9 * SECOND), (1, 0)),
        ("{update_config: {delay: 1s}, rollback_config: {parallelism: 2, delay: 3s}}", (1, SECOND), (2, 3 * SECOND)),
    ],
)
def test_parallelism_and_delay_are_those_of_swarm(deploy, update, rollback):
    settings = web(ROUTE + f"deploy: {deploy}").settings
    assert [(one.parallelism, one.delay_ns) for one in (settings.update, settings.rollback)] == [update, rollback]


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
    dialect = "x-stackd: {dialect: compose}"
    service = web(ROUTE + "deploy: {update_config: {failure_action: rollback}}", dialect)
    assert service.settings.unless_data == ("update_config.order", "rollback_config.order")
    awaits = "  app: {image: app, depends_on: {web: {condition: service_completed_successfully}}}"
    job = web("volumes: [/srv/db:/data]", f"{awaits}\n{dialect}").settings
    assert (job.mode, job.update_group) == ("replicated-job", "")


@pytest.mark.parametrize("version", ['"1.3"', "1.2", "1.20", '"2.0"', "2.0.0", "7", "latest"])
def test_defaults_key_takes_any_version_and_changes_nothing(version):
    loaded = load(service_file(ROUTE, f"x-stackd: {{defaults: {version}}}"))
    assert (loaded.spec, loaded.warnings) == (load(service_file(ROUTE)).spec, ())
    assert list(stack_editor_warnings([loaded])) == []
    rules = f"{{defaults: {version}}}"
    text = f"{{defaults: {version}, stacks: {{shop: {rules}}}, folders: {{apps: {rules}}}, environments: {{live: {rules}}}}}"
    assert read_settings(text.encode()).rules_for("shop", "apps/shop.yaml") == StackRules()


@pytest.mark.parametrize("value", ["[]", "true"])
def test_defaults_key_takes_only_a_version(value):
    assert "must be a version" in problem_of(service_file(rest=f"x-stackd: {{defaults: {value}}}")).message
    with pytest.raises(SpecErrors, match="must be a string or a number"):
        read_settings(f"defaults: {value}".encode())


def test_stacks_fail_and_pass_alone_unless_the_settings_say_otherwise():
    texts = (b"# nothing", b"{}", b"{on_error: stop, promote: commit, revert_group: all}")
    found = [
        (one.skips_errors, one.promotes_stacks, one.rules_for("a", "a.yaml").revert_group) for one in map(read_settings, texts)
    ]
    assert found == [(True, True, "alone"), (True, True, "alone"), (False, False, "all")]


@pytest.mark.parametrize("word", ["off", "none", "no", "false", "Off", '"false"'])
@pytest.mark.parametrize("text", ["revert_group: %s", "stacks: {shop: {revert_group: %s}}", "folders: {a: {revert_group: %s}}"])
def test_revert_group_cannot_be_switched_off(text, word):
    with pytest.raises(SpecErrors) as refused:
        read_settings((text % word).encode())
    (problem,) = refused.value.problems
    assert "revert_group cannot be switched off" in problem.message
    assert ("`alone`" in problem.hint, "`on_failure: keep`" in problem.hint) == (True, True)


def test_revert_group_may_begin_with_such_a_word():
    assert read_settings(b"revert_group: office").top.revert_group == "office"


def test_defaults_are_chosen_after_the_overlay_is_merged(tmp_path):
    (tmp_path / ".stackd.yaml").write_text("environments: {test: {}, live: {}}")
    (tmp_path / "blog.yaml").write_text(service_file())
    (tmp_path / "store.yaml").write_text(service_file(rest="name: shop"))
    (tmp_path / "store.live.yaml").write_text(service_file("volumes: [/srv/data:/data]"))

    def actions(environment):
        read = StackReader({}, named_environment=NamedEnvironment(environment, "")).read(DirectoryTree(tmp_path), "ops")
        return {one.spec.name: one.spec.services[0].settings.update.failure_action for one in read.stacks}

    assert (actions("test"), actions("live")) == (
        {"blog": "rollback", "shop": "rollback"},
        {"blog": "rollback", "shop": "pause"},
    )


@pytest.mark.parametrize(
    ("settings", "logs_and_caches", "members"),
    [
        ("volumes: [/srv/logs:/var/log/nginx/]", "shared", "with-data"),
        ("volumes: [/cache]", "shared", "with-data"),
        ("volumes: [/srv/logs:/var/log/nginx, /srv/db:/data]", "disposable", None),
        ("volumes: [/srv/db:/data]", None, None),
        ("volumes: [/srv/c:/cache]\nx-stackd: {volumes: {host_folders: local}, update: {group: web}}", "data", None),
    ],
)
def test_the_default_pin_and_group_leave_out_logs_and_caches(settings, logs_and_caches, members):
    service = web(settings)
    assert (service.settings.logs_and_caches, service.settings.members) == (logs_and_caches, members)
    assert updates(service) == ("stop-first", "stop-first", "rollback" if logs_and_caches == "shared" else "pause")


def test_only_the_pins_that_the_file_omits_are_loose():
    folder = "volumes: ['/srv/tmp:/tmp']\n"
    assert web(folder).loose_pins == ("default_pin_image", "host_folders")
    assert web(folder + "x-stackd: {pin_image: true, volumes: {host_folders: local}}").loose_pins == ()


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        (ROUTE, MINUTE),
        ("", 0),
        ("volumes: [/srv/data:/data]\ndeploy: {update_config: {order: start-first}}", MINUTE),
        ("x-stackd: {route: 'shop.example.com:80', drain_time: 5s}", 0),
        ("x-stackd: {route: 'shop.example.com:80', update: {finish_time: 0s}}", 0),
    ],
)
def test_requests_get_a_minute_with_start_first_unless_the_file_sets_a_time(settings, expected):
    assert web(settings).settings.finish_time_ns == expected


@pytest.mark.parametrize(
    ("keys", "waits"),
    [
        ("volumes: [/nfs/db:/var/lib/mysql/]", True),
        ("volumes: [/nfs/db:/pg]\nenvironment: {PGDATA: /pg}", True),
        ("volumes: [/nfs/db:/var/lib/mysql]\nx-stackd: {fence: false}", False),
        ("volumes: [/nfs/db:/var/lib/mysql:ro]", False),
        ("volumes: [/nfs/db:/uploads]", False),
    ],
)
def test_only_a_database_without_fence_waits_for_its_old_task(keys, waits):
    assert ("default_fence" in web(keys).loose_pins) is waits
