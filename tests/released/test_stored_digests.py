"""The digests by which version 1.2 recognizes rejected and approved definitions stay the same."""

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

PRINT_DIGESTS = """
try:
    from stackd.engine.state.model.manifest import manifest_of
    from stackd.gitops.trees.directory import DirectoryFiles
except ModuleNotFoundError:  # the paths of releases up to 1.3
    from stackd.engine.state.manifest import manifest_of
    from stackd.gitops.directory import DirectoryFiles
from stackd.engine.state.values import Owner
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.deploy.staging import prepare
from stackd.security.keys import RootKey
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from pathlib import Path

try:
    from stackd.manager.sources.deciding.content_digests import commit_digest, no_fixed_digest
except ModuleNotFoundError:  # the path in earlier releases
    from stackd.manager.sources.content_digests import commit_digest, no_fixed_digest

try:  # the form in which a source recognizes a stack that 1.2 has deployed or holds
    from stackd.manager.deploy.corrected_defaults import uncorrected
except ImportError:
    uncorrected = lambda spec: spec

text = b"{services: {web: {image: web, secrets: [key]}}, secrets: {key: {content: text}}, x-stackd: {defaults: '1.2'}}"
stack = load_stack(text, LoadContext("shop.yaml", "shop", DirectoryFiles(Path()), {}))
key = RootKey(bytes(32))
print(manifest_of(prepare([(uncorrected(stack.spec), Owner())], key).manifests[0]).digest)
print(commit_digest(SourceSnapshot("1", (stack,)), key, no_fixed_digest))
"""


def test_every_stored_record_is_hashed_as_version_1_2_has_encoded_it():
    for sample in json.loads((RECORDED / "af0cc85/samples.json").read_text())["an entry of the log"]:
        written = base64.b64decode(sample["bytes"])
        assert encode_for_digest(decoder(Transaction).decode(written)) == written


def test_a_newer_field_counts_once_it_is_set():
    plain = ServiceSettings()
    variants = plain, replace(plain, wait_for_ports=False), replace(plain, holds_connections=False)
    assert len(set(map(encode_for_digest, variants))) == 3


@pytest.mark.needs("git")
@pytest.mark.parametrize("release", ["af0cc85"], indirect=True)
def test_a_file_has_the_same_digests_as_with_the_release(release, tmp_path):
    def digests(python):
        return subprocess.check_output([python, "-I", "-c", PRINT_DIGESTS], cwd=tmp_path)

    assert digests(sys.executable) == digests(release.python)
