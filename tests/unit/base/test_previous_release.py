"""Checks that the list of what only the previous release needs is true, and that no current code depends on any of it."""

import re
from pathlib import Path
from pkgutil import resolve_name

import msgspec
import pytest

import stackd
from stackd.api.control import service
from stackd.api.rpc import codec
from stackd.base.previous_release import (
    CODE,
    IMAGE_PIN_READERS,
    NODE_FEATURES,
    REQUEST_MARKS,
    SENT_FIELDS,
    SPARE_METHODS,
    STORED_FIELDS,
)

PACKAGE = Path(stackd.__file__).parent
LIST = "base/previous_release.py"
CONVERSION = "engine/upgrade/"

READS = {"end": r"(?s)LogChunk.*\.end\b", "blocks": r"request\.blocks\b"}
"""Narrower searches for the fields whose names other classes have too."""


@pytest.fixture(scope="module")
def sources():
    found = {str(path.relative_to(PACKAGE)): path.read_text() for path in PACKAGE.rglob("*.py")}
    del found[LIST]
    return found


def modules_with(sources, pattern):
    return [name for name, text in sources.items() if re.search(pattern, text)]


def listed(fields):
    return [(kind, name) for kind, names in fields.items() for name in names]


@pytest.mark.parametrize(("kind", "field"), listed(SENT_FIELDS | STORED_FIELDS))
def test_a_listed_field_exists_and_no_code_reads_it(sources, kind, field):
    assert field in resolve_name(kind).__struct_fields__
    searched = {name: text for name, text in sources.items() if not name.startswith(CONVERSION) and f".{field}" in text}
    assert modules_with(searched, READS.get(field, rf"\.{field}\b")) == []


@pytest.mark.parametrize(("kind", "field"), listed(SENT_FIELDS | STORED_FIELDS))
def test_a_listed_field_is_still_set_for_the_previous_release(sources, kind, field):
    defaults = {one.name: one.default for one in msgspec.structs.fields(resolve_name(kind))}
    assert defaults[field] is True or any(f"{field}=True" in text for text in sources.values())


@pytest.mark.parametrize("feature", NODE_FEATURES)
def test_no_code_names_a_listed_node_feature(sources, feature):
    assert [name for name, text in sources.items() if f'"{feature}"' in text] == []


@pytest.mark.parametrize("method", SPARE_METHODS)
def test_a_spare_method_is_still_served_and_never_called(sources, method):
    module, _, name = method.partition(":")
    assert resolve_name(method).path
    users = modules_with({path: text for path, text in sources.items() if name in text}, rf"\b{name}\b")
    (handler,) = set(users) - {module.removeprefix("stackd.").replace(".", "/") + ".py"}
    assert re.search(rf"@handles\((\w+\.)?{name}\)", sources[handler])


def test_a_request_has_its_mark_even_with_default_values():
    requests = (service.ApplyRequest(stacks=(), files=()), service.ListRequest())
    sent = {type(request).__name__: msgspec.msgpack.decode(codec.encode_request(request)) for request in requests}
    assert all(mark in sent[kind] for kind, mark in REQUEST_MARKS.items())


@pytest.mark.parametrize("name", [*CODE, *IMAGE_PIN_READERS])
def test_listed_code_exists(name):
    assert resolve_name(name)


def test_every_other_module_for_the_previous_release_is_listed(sources):
    paths = [name for name in sources if name.endswith("/previous_release.py")]
    assert {f"stackd.{path.removesuffix('.py').replace('/', '.')}" for path in paths} <= set(CODE)
