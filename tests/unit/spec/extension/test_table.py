"""Each row of the table of `x-stackd` keys fits the records, and its key works from the file to the plan."""

import json
from typing import get_type_hints

import msgspec
import pytest

from stackd.spec.diff.changes import file_key
from stackd.spec.document import Extension
from stackd.spec.extension import kinds
from stackd.spec.extension.key import Scope
from stackd.spec.extension.table import EXTENSION_KEYS, SECTIONS, STORED_FIELDS, extension_fields
from stackd.spec.overlays.merge import field_default
from stackd.spec.render import render
from stackd.spec.schema_check import editor_warnings
from stackd.spec.stack import ServiceSettings
from tests.support.builders.extension_keys import SAMPLES, file_with, merged, samples_of
from tests.support.builders.spec import as_yaml

SERVICE_KEYS = [key for key in EXTENSION_KEYS if Scope.SERVICE in key.scope]


def for_each(keys):
    return pytest.mark.parametrize("key", [pytest.param(key, id=key.path) for key in keys])


def printed(*files):
    return render(merged(*files), None, {})["services"]["web"]


def overlay(path, text):
    for name in reversed(f"services.web.x-stackd.{path}".split(".")):
        text = f"{{{name}: {text}}}"
    return text.encode()


@for_each(key for key in EXTENSION_KEYS if key.field)
def test_records_declare_the_fields_of_a_key(key):
    advice = f"give Extension in spec/document.py the field {key.field}, with the default {key.kind.absent!r}"
    assert getattr(Extension(), key.field, ...) == key.kind.absent, advice
    assert key.section in ("", *SECTIONS), f"describe {key.section} in SECTIONS"
    for stored in key.stored:
        assert stored.field in stored.record.__struct_fields__, f"add {stored.field} at the end of {stored.record.__name__}"
        assert stored.record is ServiceSettings or not stored.to_agent, "remove to_agent: nodes get the whole TaskSpec"


def test_each_field_belongs_to_one_key():
    declared = [key.field for key in EXTENSION_KEYS if key.field] + ["closed_ports", "filled_fields", "loose_pins"]
    assert sorted(declared) == sorted(Extension.__struct_fields__), "give each field one row in spec/extension/table.py"
    stored = [stored.field for _, stored in STORED_FIELDS]
    assert sorted(stored) == sorted(set(stored))


def test_only_the_keys_that_the_loader_applies_itself_are_not_stored():
    unstored = {key.path for key in SERVICE_KEYS if not key.stored}
    assert unstored == {"based_on", "build_env_file", "confirm", "omit"}, "add Stored(FIELD) to the key's row"


@for_each(key for key in SERVICE_KEYS if key.kind.render)
def test_key_is_printed_as_it_was_written(key):
    assert printed(file_with(key))["x-stackd"] == samples_of(key)


def test_schema_accepts_every_key():
    assert list(editor_warnings("stack", file_with(*SERVICE_KEYS), "shop.yaml")) == [], "run `make key-reference`"


@for_each(key for key in SERVICE_KEYS if key.stored)
def test_key_is_stored_with_the_declared_type(key):
    service = merged(file_with(*SERVICE_KEYS)).services["web"]
    changed = []
    for stored in key.stored:
        default = field_default(stored.record, stored.field)
        value = extension_fields(service, stored.record).get(stored.field, default)
        decoded = msgspec.msgpack.decode(msgspec.msgpack.encode(value), type=get_type_hints(stored.record)[stored.field])
        assert repr(value) == repr(decoded)
        changed.append(value != default)
    assert any(changed)


@for_each(key for key in SERVICE_KEYS if key.kind is kinds.DURATION)
def test_stored_duration_names_its_unit(key):
    assert all(stored.field.endswith("_ns") for stored in key.stored), "plans show only a field NAME_ns as a duration"


@for_each(key for key in SERVICE_KEYS if key.scope is Scope.BOTH)
def test_top_level_key_is_the_default_for_services(key):
    assert printed(file_with(), as_yaml({"x-stackd": samples_of(key)})) == printed(file_with(key))


@for_each(SERVICE_KEYS)
def test_override_file_adds_keeps_or_replaces_a_key(key):
    expected = printed(file_with(key))
    assert expected != printed(file_with())
    assert printed(file_with(), file_with(key)) == expected
    assert printed(file_with(key), file_with()) == expected
    assert printed(file_with(key), overlay(key.path, f"!override {json.dumps(SAMPLES[key.path])}")) == expected


@pytest.mark.parametrize("path", [*SECTIONS, *(key.path for key in SERVICE_KEYS)])
def test_reset_removes_a_key_or_a_section_and_nothing_else(path):
    others = [key for key in SERVICE_KEYS if path not in (key.path, key.section)]
    assert printed(file_with(*SERVICE_KEYS), overlay(path, "!reset null")) == printed(file_with(*others))


@pytest.mark.parametrize(
    ("field", "shown"),
    [("finish_time_ns", "x-stackd.update.finish_time"), ("ready_port", "x-stackd.ready.port"), ("fence", "fence")],
)
def test_plan_names_a_stored_field_by_its_key(field, shown):
    assert file_key(field) == shown
