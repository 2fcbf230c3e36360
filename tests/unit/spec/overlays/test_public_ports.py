"""Tests which ports a stack with `x-stackd.public_ports` publishes."""

import json

import pytest
from msgspec.structs import replace

from stackd.base.errors import SpecErrors
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import FileText, LoadContext


def load(ports, *lists, **keys):
    text = json.dumps({"services": {"app": {"image": "app:1", "ports": ports} | keys}}).encode()
    overlays = [FileText(f"services: {{}}\nx-stackd:\n  public_ports: {listed}\n".encode(), "more.yaml") for listed in lists]
    return load_stack(text, LoadContext("shop.yaml", "shop", DictFiles({}), {}), overlays)


def targets(stack):
    return [port.target for service in stack.spec.services for port in service.task.ports]


def codes(stack):
    return [warning.code for warning in stack.warnings if "public_ports" in warning.code]


@pytest.mark.parametrize(
    ("port", "closed"),
    [
        ("8080:80", "80"),
        ("80", "80"),
        ("53:53/udp", "53/udp"),
        ("7000-7002:8000-8002", "8000-8002"),
        ("[::]:80:80", "80"),
        ("0.0.0.0:80:80", "80"),
        ("10.0.0.5:80:80", "80"),
        ({"target": 80, "published": 80, "mode": "host"}, "80"),
    ],
)
def test_port_is_closed_until_it_is_listed(port, closed):
    (service,) = load([port], "").spec.services
    assert (service.task.ports, service.settings.closed_ports) == ((), (closed,))
    assert load([port], f"['app:{closed}']").spec == replace(load([port]).spec, has_public_ports=True)


@pytest.mark.parametrize("address", ["127.0.0.1", "127.8.0.1", "[::1]"])
def test_loopback_port_is_unaffected(address):
    assert load([f"{address}:80:80"], "[]").spec == replace(load([f"{address}:80:80"]).spec, has_public_ports=True)


def test_entry_opens_only_its_own_service_protocol_and_numbers():
    stack = load(["1-5:1-5", "3:3/udp"], "['app:2-3', 'other:4']")
    assert (targets(stack), stack.spec.services[0].settings.closed_ports) == ([2, 3], ("1", "4-5", "3/udp"))
    assert codes(stack) == ["spec.public_ports.unused"]


@pytest.mark.parametrize(
    ("upper", "expected"),
    [("['app:2']", [1, 2]), ("", [1]), ("!override ['app:2']", [2]), ("!override []", []), ("!reset null", [1, 2, 3])],
)
def test_overlay_extends_replaces_or_removes_the_list(upper, expected):
    assert targets(load(["1-3:1-3"], "['app:1']", upper)) == expected


@pytest.mark.parametrize(("outer", "inner", "expected"), [(True, False, []), (False, True, [1])])
def test_key_covers_its_file_and_the_files_that_this_includes(outer, inner, expected):
    key = b"x-stackd: {public_ports: []}\n"
    files = DictFiles({"db.yaml": key * inner + b"services: {db: {image: db, ports: ['2:2']}}"})
    text = key * outer + b"include: [db.yaml]\nservices: {app: {image: app, ports: ['1:1']}}"
    assert targets(load_stack(text, LoadContext("shop.yaml", "shop", files, {}))) == expected


def test_number_on_the_host_gets_the_right_line():
    assert "write `- app:22`" in [warning.hint for warning in load(["2222:22"], "['app:2222']").warnings]


def test_host_network_is_named_until_the_key_lists_the_service():
    assert codes(load([], "", network_mode="host")) == ["spec.public_ports.host"]
    assert not codes(load([], "['app:1-65535']", network_mode="host"))


@pytest.mark.parametrize("listed", ["[80]", "[app]", "['app:0']", "['app:9-8']", "['app:1/ip']", "[{app: 80}]", "all", "[~]"])
def test_invalid_entry_is_refused(listed):
    with pytest.raises(SpecErrors):
        load(["80:80"], listed)
