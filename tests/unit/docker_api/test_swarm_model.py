"""Tests of the model of Swarm's service JSON."""

import pytest

from stackd.cli.commands.services.option_table import SETTINGS
from stackd.docker_api.spec_format import as_swarm_stores, ignored_options_warnings
from stackd.docker_api.spec_from_json import parse_service_spec
from stackd.http.messages import HttpError
from stackd.spec.docker import swarm
from stackd.spec.docker.api_object import ApiObject, fields_of, from_json
from tests.unit.docker_api.spec_json_support import VIEW, WEB, shown, with_container


def returned(data):
    parsed = parse_service_spec(VIEW, data)
    return as_swarm_stores(shown(parsed), parsed.sent)


def test_complete_spec_is_returned_as_it_was_sent():
    assert returned(WEB) == WEB


@pytest.mark.parametrize(
    ("kind", "sent", "expected"),
    [
        (swarm.Healthcheck, {"test": ["NONE"], "Retries": 0, "Timeout": None, "Unknown": 1}, {"Test": ["NONE"]}),
        (swarm.Resources, {}, {}),
        (swarm.Resources, {"Limits": {}, "Reservations": {"Pids": 1}}, {"Limits": {}, "Reservations": {}}),
        (swarm.Restart, {"Delay": 0, "Window": 0}, {"Condition": "any", "Delay": 0, "MaxAttempts": 0, "Window": 0}),
        (swarm.Port, {"TargetPort": 1, "PublishMode": ""}, {"Protocol": "tcp", "TargetPort": 1, "PublishMode": "ingress"}),
        (swarm.TargetFile, {"Name": ""}, {"Name": "", "UID": "", "GID": "", "Mode": 0}),
        (swarm.Task, {"Networks": []}, {"ForceUpdate": 0, "Runtime": "container"}),
    ],
)
def test_empty_fields_are_omitted_kept_or_filled_as_in_swarm(kind, sent, expected):
    assert from_json(sent, kind).as_returned() == expected


def test_field_that_is_always_written_is_written_at_its_default():
    assert swarm.Port(target_port=1).to_json() == {"Protocol": "tcp", "TargetPort": 1, "PublishMode": "ingress"}


@pytest.mark.parametrize(
    "resource", [{"DiscreteResourceSpec": {"Kind": "", "Value": 0}}, {"NamedResourceSpec": {"Kind": "", "Value": ""}}]
)
def test_generic_resource_with_empty_values_can_be_sent_back(resource):
    data = with_container()
    reserved = {"GenericResources": [resource]}
    data["TaskTemplate"]["Resources"] = {"Reservations": reserved}
    assert parse_service_spec(VIEW, returned(data)) == parse_service_spec(VIEW, data)


def test_security_options_take_effect_in_any_case():
    data = with_container(Privileges={"selinuxcontext": {"type": "t"}, "seccomp": {"mode": "custom", "profile": "e30="}})
    assert parse_service_spec(VIEW, data).spec.container.security_options == ("label=type:t", "seccomp={}")


def test_mount_option_without_effect_is_checked_and_reported():
    def parsed(value):
        options = {"NonRecursive": value, "Propagation": "slave"}
        return parse_service_spec(VIEW, with_container(Mounts=[{"Source": "/a", "Target": "/b", "BindOptions": options}]))

    (warning,) = ignored_options_warnings(parsed(value=True).sent)
    assert "BindOptions.NonRecursive of the mount at /b" in warning
    with pytest.raises(HttpError, match="NonRecursive"):
        parsed("yes")


def test_each_option_of_service_create_names_a_field_of_the_model():
    for option in SETTINGS:
        kind = swarm.ServiceSpec
        for name in option.path.split("."):
            field = fields_of(kind)[name.lower()]
            assert field.json_name == name
            kind = field.nested


class Hosts(ApiObject, frozen=True):
    resolvers: dict[str, swarm.Dns]


def test_mapping_of_objects_keeps_its_keys_and_matches_their_fields_in_any_case():
    read = from_json({"Resolvers": {"East": {"search": ["east.test"]}, "West": None}}, Hosts)
    assert read.to_json() == {"Resolvers": {"East": {"Search": ["east.test"]}}}
