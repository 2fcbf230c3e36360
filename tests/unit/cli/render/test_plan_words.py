"""The text of a plan has the words of the stack file."""

import json
import re
import typing
from pathlib import Path

import msgspec
import pytest

from stackd.redaction.plan_words import key_in_words, values_in_words
from stackd.spec.diff.changes import file_key
from stackd.spec.stack import ServiceSettings, TaskSpec

SCHEMA = Path(__file__).parents[4] / "schemas/stack.schema.json"

NEVER_LISTED = re.compile(
    r"digest|local_ids|attached|.*\.0\.(variable|network)|deploy\.resources\.(limits\.generic|\w+\.(cpu|memory)_).*"
    r"|has_compose_restart|restarts_at_once|despite_data|new_folders"
)
"""Fields that a plan shows as the image or as an item's name, those that no file sets, and notes (`note_since`)."""


def fields_of(kind, path=""):
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        for field in msgspec.structs.fields(kind):
            yield from list(fields_of(field.type, f"{path}{field.name}.")) or [path + field.name]
    for argument in typing.get_args(kind):
        yield from fields_of(argument, f"{path}0." if typing.get_origin(kind) is tuple else path)


def test_every_field_of_a_service_is_shown_with_keys_of_the_schema():
    words = {"0"}

    def collect(part):
        words.update(part.get("properties", ()))
        return part

    sections = json.loads(SCHEMA.read_text(), object_hook=collect)["definitions"]["service"]["properties"]
    internal = []
    for field in map(file_key, (*fields_of(TaskSpec), *fields_of(ServiceSettings))):
        key = re.sub(r" ?\(.*\)|\$\{.*\}", "", key_in_words(field))
        if key and not (key.partition(".")[0] in sections and words.issuperset(key.split("."))):
            internal.append(field)
    assert not [field for field in internal if not NEVER_LISTED.fullmatch(field)], "name it in redaction/plan_words.py"


@pytest.mark.parametrize(
    ("entry", "shown"),
    [
        (("secrets.${KEY@.env.enc}.digest", "1a", "2b"), ("KEY in .env.enc", "(encrypted)", "(another value)")),
        (("secrets", "(nothing)", "${KEY@.env.enc} (2b)"), ("secrets", "(nothing)", "KEY in .env.enc")),
        (("x-stackd.volumes.when_missing", "false", "true"), ("x-stackd.volumes.when_missing", "empty", "restore")),
        (("image", "web:1", "stackd.internal/shop:unbuilt-fc70"), ("image", "web:1", "(to be built)")),
        (("labels.log.digest", "false", "true"), ("labels.log.digest", "false", "true")),
    ],
)
def test_entry_is_reworded(entry, shown):
    assert (key_in_words(entry[0]), *values_in_words(*entry)) == shown
