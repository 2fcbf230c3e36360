from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.spec.syntax.constraints import Attribute, Constraint, parse


@pytest.mark.parametrize(
    ("text", "constraint"),
    [
        ("node.role==manager", Constraint(Attribute.ROLE, "manager")),
        ("  node.role  !=  manager  ", Constraint(Attribute.ROLE, "manager", equal=False)),
        ("node.labels.disk == ssd", Constraint(Attribute.NODE_LABEL, "ssd", label="disk")),
        ("node.labels.com.example.Rack == r-1", Constraint(Attribute.NODE_LABEL, "r-1", label="com.example.Rack")),
        ("Engine.Labels.os == ubuntu 22.04", Constraint(Attribute.ENGINE_LABEL, "ubuntu 22.04", label="os")),
        ("node.ip == 10.0.0.0/24", Constraint(Attribute.IP, "10.0.0.0/24")),
        ("node.ip != 2001:db8::2", Constraint(Attribute.IP, "2001:db8::2", equal=False)),
        ("node.platform.arch == arm64", Constraint(Attribute.PLATFORM_ARCH, "arm64")),
    ],
)
def test_valid_placement_constraint_is_parsed(text: str, constraint: Constraint) -> None:
    assert parse(text) == constraint


@pytest.mark.parametrize(
    ("text", "part"),
    [
        ("", "missing operator"),
        ("node.role = manager", "missing operator"),
        ("node.role ==", "missing value"),
        ("== manager", "not a valid key"),
        ("node role == manager", "not a valid key"),
        ("node.role == manager == worker", "not a valid value"),
        ('node.labels.disk == "ssd"', "not a valid value"),
        ("node.color == red", "unknown node attribute"),
        ("node.labels. == red", "unknown node attribute"),
        ("node.role == boss", 'unknown role "boss"'),
        ("node.ip == 10.0.0", "not an IP address or subnet"),
    ],
)
def test_malformed_or_unsatisfiable_constraint_is_an_error(text: str, part: str) -> None:
    with pytest.raises(StackdError) as caught:
        parse(text)
    assert caught.value.code == "spec.constraint.bad"
    assert part in caught.value.message


def test_misspelled_constraint_key_gets_a_suggestion() -> None:
    with pytest.raises(StackdError) as caught:
        parse("node.hostnam == w1")
    assert caught.value.hint == "did you mean node.hostname?"
