"""Tests that the schemas of the cluster file and of the settings agree with their readers, like `test_schema_oracle`."""

import json
from random import Random

import pytest

from stackd.base.errors import SpecErrors
from stackd.gitops.settings.file import read_settings
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.cluster_file.read import read_cluster_file
from stackd.spec.files import DictFiles
from stackd.spec.schema import schema_text
from stackd.spec.schema_check import editor_warnings
from tests.fuzz.values import odd_json
from tests.support.builders.managed_cluster import sealed
from tests.support.stack_files.schema_documents import JUNK, Documents

pytestmark = pytest.mark.slow

SECRET = sealed("x").encode()
BEYOND_SCHEMAS = {"spec.file.missing", "spec.file.escapes", "cluster.file.missing", "spec.duration.bad", "spec.size.bad"}
"""Errors in other files, and in the units of a value."""
LENIENT = ("3",)
"""Quoted numbers, which the reader accepts, and of which `validate` warns."""
SETTINGS = {
    "windows": [{"days": "mon-fri", "from": "22:00", "to": "05:00"}],
    "prune_limit": 2,
    "include": ["a/*.yml"],
    "names": {"a.yml": "a"},
    "commit_status": {"forge": "gitea", "token": "t"},
    "folders": {"a": {"approval": "manual"}},
    "stacks": {"shop": {"files": ["a.yml", "b.yml"], "dialect": "swarm", "notify": ["chat"]}},
}


def errors(read, given):
    try:
        read(given)
    except SpecErrors as error:
        return {one.code for one in error.problems}
    return set()


def test_cluster_file_reader_and_schema_agree_on_every_value_type_at_every_key():
    found = {}
    for location in Documents(json.loads(schema_text("cluster"))).locations():
        for value in JUNK:
            text = json.dumps(location.wrap(value)).encode()
            codes = errors(read_cluster_file, DictFiles({CLUSTER_FILE: text, "x": SECRET}))
            is_marked = any(editor_warnings("cluster", text, CLUSTER_FILE))
            if (not codes and value not in LENIENT) if is_marked else codes - BEYOND_SCHEMAS:
                found.setdefault(f"{location.path}: {sorted(codes)}", []).append(value)
    assert not found, "\n".join(map(str, found.items()))


def test_settings_load_exactly_if_they_match_the_schema():
    random, verdicts = Random(0), set()
    for _ in range(150):
        text = json.dumps(odd_json(random, SETTINGS)).encode()
        codes = errors(read_settings, text)
        if not any(code.startswith("spec.") for code in codes):  # it is valid YAML
            assert bool(codes) == any(editor_warnings("settings", text, "")), text
            verdicts.add(bool(codes))
    assert verdicts == {True, False}
