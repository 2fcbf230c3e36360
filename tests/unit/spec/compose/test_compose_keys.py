"""Tests how the loader reads the keys that Compose has and Swarm lacks."""

from __future__ import annotations

import pytest

from stackd.engine.state.host_policy import denied_access, host_access_of
from stackd.spec.compose.keys import effective_task, with_keys
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import FileText, LoadContext
from stackd.spec.stack import DeviceRequest, Resources
from tests.support.builders.spec import a_service, load, problem_of, service_file

SUBNET = "networks: {default: {ipam: {config: [{subnet: 10.9.0.0/24}]}}}"


def test_service_level_resource_keys_become_limits_reservations_and_replicas():
    service = a_service("mem_limit: 64m\nmemswap_limit: -1\nmem_reservation: 32m\ncpu_quota: 50000\ncpu_shares: 73\nscale: 3")
    assert service.task.limits == Resources(nano_cpus=500_000_000, memory_bytes=64 << 20, memory_swap_bytes=-1, cpu_shares=73)
    assert (service.task.reservations.memory_bytes, service.settings.replicas) == (32 << 20, 3)


@pytest.mark.parametrize(
    "settings",
    [
        "scale: 2\ndeploy: {replicas: 0}",
        "cpus: 1\ndeploy: {resources: {limits: {cpus: 2}}}",
        "mem_limit: 1g\ndeploy: {resources: {limits: {memory: 2g}}}",
        "memswap_limit: 1g",
    ],
)
def test_contradicting_resource_keys_are_an_error(settings):
    assert problem_of(service_file(settings)).code == "spec.resources.conflict"


@pytest.mark.parametrize("settings", ["gpus: all", "deploy: {resources: {reservations: {devices: [{capabilities: [gpu]}]}}}"])
def test_gpus_key_and_device_reservation_for_all_gpus_are_equivalent(settings):
    assert a_service(settings).task.container.device_requests == (DeviceRequest(capabilities=("gpu",), count=-1),)


@pytest.mark.parametrize("key", ["container_name: x", "network_mode: none", "pid: host", "expose: [1]", "ipc: service:x"])
def test_compose_key_that_older_releases_ignored_is_recorded_without_changing_the_task_spec(key):
    waits = "x-stackd: {update: {wait_for_ports: true}}\n"  # the default depends on `expose`
    service, plain = a_service(waits + key), a_service(waits)
    assert (service.task, service.settings, len(service.compose_keys)) == (plain.task, plain.settings, 1)


def test_link_alias_becomes_a_name_of_the_linked_service():
    db, _ = load("services: {web: {image: a, links: ['db:database']}, db: {image: b}}").spec.services
    assert effective_task(db).networks[0].aliases == ("database", "db")


@pytest.mark.parametrize(
    ("settings", "rest", "reason"),
    [
        ("network_mode: container:vpn", "", "a service of the same stack"),
        ("network_mode: service:web", "", "no network of its own"),
        ("pid: service:web", "", "only a network namespace"),
        ("network_mode: host\nnetworks: [default]", "", "also lists networks"),
        ("networks: {default: {ipv4_address: 10.8.0.2}}", SUBNET, "a subnet that contains the address"),
        ("networks: {default: {ipv4_address: 10.9.0.2}}\nscale: 2", SUBNET, "single replica"),
        ("external_links: ['other:db']", "", 'the network alias "db"'),
    ],
)
def test_unsupported_compose_key_is_reported_with_its_line_and_the_reason(settings, rest, reason):
    (problem,) = load(service_file(settings, rest)).unsupported_keys()
    assert reason in problem.hint
    assert problem.position.line == 4


@pytest.mark.parametrize(
    ("upper", "hosts"),
    [
        ("!override b.example.com:80", ["b.example.com"]),
        ("!reset null", []),
        ("b.example.com:80", ["a.example.com", "b.example.com"]),
    ],
)
def test_reset_and_override_tags_work_on_an_http_route(upper, hosts):
    base = service_file("x-stackd: {route: 'a.example.com:80'}").encode()
    override = FileText(f"services:\n  web:\n    x-stackd:\n      route: {upper}\n".encode(), "b.yaml")
    (web,) = load_stack(base, LoadContext("a.yaml", "a", DictFiles({}), {}), (override,)).spec.services
    assert [route.host for route in web.settings.routes] == hosts


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ("healthcheck: {test: [CMD-SHELL, a, '|', b]}", 'runs only "a"'),
        ("healthcheck: {test: [CMD, a, '||', exit, '1']}", '"||" is an ordinary argument'),
        ("volumes: [{type: tmpfs, target: /a, tmpfs: {mode: 1777}}]", "1777 is a decimal"),
    ],
)
def test_misleading_stack_file_setting_causes_a_warning(settings, message):
    (warning,) = load(service_file(settings)).warnings
    assert message in warning.message


def test_empty_yaml_documents_are_ignored_but_a_second_one_with_content_is_an_error():
    assert load(f"---\n---\n{service_file()}---\n# end\n").spec.services
    assert problem_of(f"{service_file()}---\na: b\n").code == "spec.yaml.documents"


def test_yaml_error_points_out_a_tab_after_a_list_dash():
    assert problem_of(service_file("ports:\n  -\t'80:80'")).code == "spec.yaml.tab"


@pytest.mark.parametrize("header", ["", "x-stackd: {env_file: compose}\n"])
def test_no_break_space_in_an_env_file_causes_a_warning_that_hides_the_value(header):
    (warning,) = load(header + service_file("env_file: e"), files={"e": "A=hunter\u00a02\n".encode()}).warnings
    assert "no-break space" in warning.hint
    assert "hunter" not in repr(warning)


def test_included_override_file_that_uses_a_secret_from_the_base_files_directory_causes_a_warning():
    files = {
        "shop/stack.yaml": b"services: {web: {image: a, secrets: [db]}}\nsecrets: {db: {file: db.txt}}\n",
        "shop/db.txt": b"production",
        "override.yaml": b"secrets: {db: {file: ./db.txt}}\n",
    }
    (warning,) = load("include: [{path: [shop/stack.yaml, override.yaml]}]", files=files).warnings
    assert (warning.code, warning.position.file.endswith("override.yaml")) == ("spec.include.path", True)


def test_cdi_name_under_devices_becomes_a_device_request():
    container = a_service("devices: [/dev/dri, nvidia.com/gpu=all, {source: 'nvidia.com/gpu=0:1'}]").task.container
    assert [device.source for device in container.devices] == ["/dev/dri"]
    names = ("nvidia.com/gpu=0:1", "nvidia.com/gpu=all")
    assert container.device_requests == (DeviceRequest(capabilities=(), driver="cdi", device_ids=names),)


@pytest.mark.parametrize("written", ["400ms", "400000", "'400000'"])
def test_cpu_rt_runtime_accepts_a_duration_or_a_number_of_microseconds(written):
    assert a_service(f"cpu_rt_runtime: {written}").task.container.cpu_rt_runtime == 400_000


@pytest.mark.parametrize(
    ("settings", "code"),
    [
        ("device_cgroup_rules: ['c 189 rmw']", "spec.device.bad"),
        ("devices: [nvidia.com/gpu]", "spec.device.bad"),
        ("blkio_config: {weight: 5}", "spec.value.range"),
        ("blkio_config: {device_read_bps: [{path: /dev/sda}]}", "spec.device.bad"),
        ("pull_policy: every_day", "spec.value.choice"),
        pytest.param(f"pull_policy: every_{'9' * 5000}h", "spec.value.choice", id="pull_policy with 5,000 digits"),
    ],
)
def test_invalid_runtime_option_is_an_error(settings, code):
    assert problem_of(service_file(settings)).code == code


@pytest.mark.parametrize("settings", ["device_cgroup_rules: ['b 8:* rw']", "annotations: {org.systemd.property.A: b}"])
def test_runtime_option_that_can_control_the_host_needs_full_host_access(settings):
    assert denied_access(host_access_of(a_service(settings).task), ["/"])


def test_volumes_from_adds_the_named_volumes_and_host_paths_of_a_chain_of_services():
    text = """\
services:
  app: {image: a, container_name: php, volumes: ["html:/html", "/srv/a:/a", {type: tmpfs, target: /t}]}
  cron: {image: a, volumes_from: ["container:php"], volumes: ["/srv/own:/a"]}
  web: {image: a, volumes_from: ["cron:ro"]}
volumes: {html: {name: html}}
"""
    mounts = [[(one.source, one.read_only) for one in service.task.container.mounts] for service in load(text).spec.services]
    assert mounts[1:] == [[("/srv/own", False), ("html", False)], [("/srv/own", True), ("html", True)]]


@pytest.mark.parametrize(
    ("settings", "code"),
    [
        ("volumes_from: [other]", "spec.reference.undefined"),
        ("volumes_from: [web]", "spec.dependency.cycle"),
        ("volumes_from: [data]", "spec.key.unsupported"),
    ],
)
def test_volumes_from_that_cannot_share_the_same_data_is_an_error(settings, code):
    assert problem_of(f"services: {{web: {{image: a, {settings}}}, data: {{image: a, volumes: [/anonymous]}}}}").code == code


def test_mac_address_of_the_service_is_for_its_first_network_and_needs_a_single_replica():
    settings = "mac_address: 02-AA-00-00-00-01\nnetworks: {b: {mac_address: '02:aa:00:00:00:02'}, a: {}}"
    (service,) = load(service_file(settings, "networks: {a: {}, b: {}}")).spec.services
    assert [one.mac_address for one in effective_task(service).networks] == ["02:aa:00:00:00:01", "02:aa:00:00:00:02"]
    scaled = "mac_address: '02:aa:00:00:00:01'\nscale: 2"
    (warning,) = load(service_file(scaled)).warnings
    (error,) = load(service_file(scaled, "networks: {default: {driver: macvlan}}")).unsupported_keys()
    assert "single replica" in error.hint == warning.hint


@pytest.mark.parametrize(
    ("first", "second", "is_conflict"),
    [("0.0.0.0", "[::]", False), ("[::1]", "0.0.0.0", False), ("", "[::]", True), ("127.0.0.1", "0.0.0.0", True)],
)
def test_port_published_on_all_ipv4_addresses_does_not_conflict_with_an_ipv6_address(first, second, is_conflict):
    text = service_file(f"ports: ['{first}:80:80', '{second}:80:80']")
    assert problem_of(text).code == "spec.port.duplicate" if is_conflict else load(text)


def shared_network(app, vpn=""):
    return load(f"services: {{app: {{image: a, {app}}}, vpn: {{image: b, container_name: gate, {vpn}}}}}")


@pytest.mark.parametrize("mode", ["service:vpn", "container:gate"])
def test_service_sharing_another_services_network_has_no_own_networks_and_starts_after_it(mode):
    app, _ = shared_network(f"network_mode: '{mode}'").spec.services
    task, settings = with_keys(app.task, app.settings, app.compose_keys)
    assert (task.network_of, task.networks, [one.service for one in settings.depends_on]) == ("vpn", (), ["vpn"])
    assert with_keys(task, settings, app.compose_keys) == (task, settings)


def test_sharing_the_network_of_a_host_network_service_requires_host_access():
    app, _ = shared_network("network_mode: 'service:vpn'", "network_mode: host").spec.services
    assert denied_access(host_access_of(effective_task(app)), [])


@pytest.mark.parametrize(
    ("app", "vpn", "reason"), [("ports: ['80:80']", "", "move ports"), ("", "depends_on: [app]", "start first")]
)
def test_shared_network_that_docker_would_refuse_is_reported(app, vpn, reason):
    (problem,) = shared_network(f"network_mode: 'service:vpn', {app}", vpn).unsupported_keys()
    assert reason in problem.hint
