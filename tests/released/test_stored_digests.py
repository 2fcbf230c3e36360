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

PRINT_DIGEST = """
import sys
from pathlib import Path

from stackd.engine.state.model.manifest import manifest_of
from stackd.engine.state.values import Owner
from stackd.gitops.trees.directory import DirectoryFiles
from stackd.manager.deploy.staging import prepare
from stackd.security.keys import RootKey
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext

stack = load_stack(sys.argv[1].encode(), LoadContext("shop.yaml", "shop", DirectoryFiles(Path()), {}))
print(manifest_of(prepare([(stack.spec, Owner())], RootKey(bytes(32))).manifests[0]).digest)
"""

STACK = {
    "services": {
        "web": {"image": "web", "command": ["serve"], "secrets": ["key"], "healthcheck": {"test": ["CMD", "true"]}},
        "db": {"image": "postgres:15", "volumes": ["data:/var/lib/postgresql/data"]},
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
def test_a_file_has_the_digest_that_the_previous_release_gave_it_with_the_defaults_line(release, tmp_path):
    def digest(python, stack):
        return subprocess.check_output([python, "-I", "-c", PRINT_DIGEST, json.dumps(stack)], cwd=tmp_path)

    with_line = STACK | {"x-stackd": {"defaults": "1.3"}}
    stored = digest(release.python, with_line)
    assert digest(sys.executable, with_line) == stored
    assert digest(sys.executable, STACK) == stored
