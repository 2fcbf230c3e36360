"""Manifests: the definition of each stack in a deployment, as the engine receives it. They are small, as they reference task
specs, configs and secrets by digest.

The state keeps the manifests of recent deployments for diffs and reverts.
"""

from __future__ import annotations

import hashlib
from typing import ClassVar

from stackd.base.digest_encoding import encode_for_digest
from stackd.base.ids import BlobDigest, ManifestDigest, SpecDigest
from stackd.base.records import Pairs, Record
from stackd.engine.state.values import Owner
from stackd.spec.stack import External, NetworkSpec, ServiceSettings


class ServiceManifest(Record):
    """One service of a stack to deploy. `name` has no stack prefix, and `spec` is the digest of a task spec uploaded
    beforehand.
    """

    name: str
    spec: SpecDigest
    settings: ServiceSettings


class FileManifest(Record):
    """A config or secret of a stack to deploy. `digest` identifies its data, which is uploaded beforehand, and is "" if a
    driver provides the data.
    """

    name: str
    digest: BlobDigest
    labels: Pairs = ()
    template: str = ""
    driver: str = ""
    driver_options: Pairs = ()


class StackManifest(Record):
    """One stack to deploy, with its services, networks, configs and secrets.

    `externals` lists the networks, configs and secrets that it uses but does not define. Its task specs reference external
    configs and secrets by name only, without a content digest.
    """

    name: str
    owner: Owner
    services: tuple[ServiceManifest, ...]
    networks: tuple[NetworkSpec, ...] = ()
    configs: tuple[FileManifest, ...] = ()
    secrets: tuple[FileManifest, ...] = ()
    externals: tuple[External, ...] = ()


class Manifest(Record, tag="manifest"):
    """The stored definition of a stack as it was deployed. Records of deployments reference it by digest, so an unchanged stack
    is stored only once.
    """

    needs_level: ClassVar[int] = 2

    digest: ManifestDigest
    stack: StackManifest

    @property
    def key(self) -> str:
        return self.digest


def manifest_of(stack: StackManifest) -> Manifest:
    return Manifest(digest=ManifestDigest(hashlib.sha256(encode_for_digest(stack)).hexdigest()[:32]), stack=stack)
