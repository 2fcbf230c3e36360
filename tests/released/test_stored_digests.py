"""The digests that earlier releases have stored for releases and holds still name the same definitions."""

import base64
import json
import subprocess
import sys

import pytest
from msgspec.structs import replace

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.records import decoder
from stackd.engine.state.store import Transaction
from stackd.spec.stack import ServiceSettings
from tests.released.releases import RECORDED
from tests.released.untidy.compare import STACKS

PRINT_DIGESTS = """
import json
import sys
from pathlib import Path
from types import SimpleNamespace

from stackd.engine.state.releases.history import definition_of
from stackd.engine.state.values import Owner
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.manager.deploy.staging import prepare
from stackd.manager.sources.deciding.content_digests import stack_digest
from stackd.security.keys import RootKey
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext

key = RootKey(bytes(32))
for name, document in json.load(sys.stdin).items():
    stack = load_stack(json.dumps(document).encode(), LoadContext("shop.yaml", "shop", DirectoryFiles(Path()), {}))
    (manifest,) = prepare([(stack.spec, Owner())], key).manifests
    print(name, definition_of(SimpleNamespace(specs={}), manifest), stack_digest(stack, key))
"""

STACK = {
    "services": {
        "web": {"image": "web", "command": ["serve"], "secrets": ["key"], "healthcheck": {"test": ["CMD", "true"]}},
        "db": {"image": "postgres:15", "volumes": ["data:/var/lib/postgresql/data"], "restart": "always"},
        "migrate": {"image": "web", "deploy": {"mode": "replicated-job"}},
    },
    "secrets": {"key": {"content": "text"}},
    "volumes": {"data": {}},
}


def test_every_stored_record_is_hashed_as_version_1_2_has_encoded_it():
    for sample in json.loads((RECORDED / "af0cc85/samples.json").read_text())["an entry of the log"]:
        written = base64.b64decode(sample["bytes"])
        assert encode_for_digest(decoder(Transaction).decode(written)) == written


def test_a_newer_field_counts_once_it_is_set():
    plain = ServiceSettings()
    variants = plain, replace(plain, wait_for_ports=False), replace(plain, holds_connections=False)
    assert len(set(map(encode_for_digest, variants))) == 3


@pytest.mark.needs("git")
def test_files_have_the_digests_under_which_the_previous_release_has_held_or_approved_them(release, tmp_path):
    stacks = {**STACKS, "plain": STACK, "with-line": STACK | {"x-stackd": {"defaults": "1.3"}}}

    def digests(python):
        return subprocess.check_output([python, "-I", "-c", PRINT_DIGESTS], input=json.dumps(stacks), text=True, cwd=tmp_path)

    stored = digests(release.python).splitlines()
    assert len(stored) == len(stacks)
    assert digests(sys.executable).splitlines() == stored
