"""Manifests: the desired contents of each stack in a deployment. They are small, as they reference content by digest.

The state keeps the manifests of recent revisions for diffs and reverts.
"""

from __future__ import annotations

import hashlib
from typing import ClassVar

from stackd.base.ids import BlobDigest, ManifestDigest, SpecDigest
from stackd.base.records import Pairs, Record, encode
from stackd.engine.state.values import Owner
from stackd.spec.stack import External, NetworkSpec, ServiceSettings


class ServiceManifest(Record):
    """One service in a stack manifest. `name` is the short name, and `spec` the digest of a staged spec."""

    name: str
    spec: SpecDigest
    settings: ServiceSettings


class FileManifest(Record):
    """A config or secret in a stack manifest. `digest` identifies its staged content, and is "" if a driver provides it."""

    name: str
    digest: BlobDigest
    labels: Pairs = ()
    template: str = ""
    driver: str = ""
    driver_options: Pairs = ()


class StackManifest(Record):
    """One stack to deploy.

    `externals` lists the objects that it uses but does not define. Its specs reference external configs and secrets without a
    digest.
    """

    name: str
    owner: Owner
    services: tuple[ServiceManifest, ...]
    networks: tuple[NetworkSpec, ...] = ()
    configs: tuple[FileManifest, ...] = ()
    secrets: tuple[FileManifest, ...] = ()
    externals: tuple[External, ...] = ()


class Manifest(Record, tag="manifest"):
    """A stored stack manifest. Revisions reference it by digest, so an unchanged stack is stored only once."""

    needs_level: ClassVar[int] = 2

    digest: ManifestDigest
    stack: StackManifest

    @property
    def key(self) -> str:
        return self.digest


def manifest_of(stack: StackManifest) -> Manifest:
    return Manifest(digest=ManifestDigest(hashlib.sha256(encode(stack)).hexdigest()[:32]), stack=stack)
