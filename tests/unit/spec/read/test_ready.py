"""The forms of `x-stackd.ready`, and its errors."""

import pytest

from stackd.spec.stack import ServiceSettings
from stackd.spec.validation import invalid_in_service
from tests.support.builders.spec import a_service, load, problem_of, service_file

ROUTE = "route: 'shop.example.com:80'"


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        (f"x-stackd: {{ready: '/up?deep=1', {ROUTE}}}", ("/up?deep=1", 0)),
        ("x-stackd: {ready: {path: /up, port: 8000}}", ("/up", 8000)),
        ("x-stackd: {ready: /}\ndeploy: {labels: {traefik.http.routers.web.rule: 'Host(`shop.example.com`)'}}", ("/", 0)),
    ],
)
def test_the_key_is_a_setting_and_leaves_the_task_alone(keys, expected):
    service = a_service(keys)
    assert (service.settings.ready_path, service.settings.ready_port) == expected
    assert service.task == a_service().task


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ("x-stackd: {ready: /up}", "needs a port, because no route leads to web"),
        ("x-stackd: {ready: {port: 80}}", "needs a path"),
        ("x-stackd: {ready: {path: /up, port: 70000}}", "65535"),
        ("x-stackd: {ready: {path: /up, port: 80}}\ndeploy: {mode: replicated-job}", "not possible for a job"),
        (f"x-stackd: {{ready: 'http://localhost/up', {ROUTE}}}", "is not a path"),
        (f"x-stackd: {{ready: '/a b', {ROUTE}}}", "is not a path"),
        (f'x-stackd: {{ready: "/up\\n", {ROUTE}}}', "is not a path"),
        (f"x-stackd: {{ready: true, {ROUTE}}}", "string"),
    ],
)
def test_a_request_that_cannot_be_made_is_one_error(keys, message):
    assert message in problem_of(service_file(keys)).message


def test_the_cluster_refuses_a_line_break_from_any_client():
    (invalid,) = invalid_in_service(a_service().task, ServiceSettings(ready_path="/up\r\nHost: other"))
    assert invalid.code == "spec.value.form"


@pytest.mark.parametrize(
    ("override", "expected"),
    [
        ("/new", ("/new", 8000)),
        ("{port: 9000}", ("/up", 9000)),
        ("!override /new", ("/new", 0)),
        ("{port: !reset null}", ("/up", 0)),
        ("!reset null", ("", 0)),
    ],
)
def test_path_and_port_are_merged_and_reset_separately(override, expected):
    base = service_file(f"x-stackd: {{ready: {{path: /up, port: 8000}}, {ROUTE}}}")
    text = service_file(f"extends: {{file: base.yaml, service: web}}\nx-stackd:\n  ready: {override}")
    (service,) = load(text, files={"base.yaml": base.encode()}).spec.services
    assert (service.settings.ready_path, service.settings.ready_port) == expected
