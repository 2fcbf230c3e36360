"""Conversion of loaded stacks into commands for the writer loop: the specs and blobs to store, followed by one small manifest.

Specs and blobs are content-addressed and are staged in pieces that fit a log entry. Content that is already stored is skipped.
The manifest activates the whole revision atomically. Secrets are named by an HMAC under the cluster key and are sealed here, so
no input contains their plaintext.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple, Protocol

import msgspec

from stackd.base.errors import Refused
from stackd.base.ids import BlobDigest, SpecDigest
from stackd.base.records import encode
from stackd.engine.admit.inputs import DeployRevision, Input, Rejected, Reply, StageContent
from stackd.engine.state.manifest import FileManifest, ServiceManifest, StackManifest
from stackd.engine.state.model import Blob, SpecRow
from stackd.engine.state.store import View
from stackd.engine.state.values import Owner
from stackd.manager.core.interfaces import SecretSealer
from stackd.spec.digest import blob_digest, spec_digest
from stackd.spec.stack import ConfigSpec, ExternalKind, FileRef, SecretSpec, ServiceSpec, StackSpec

STAGE_BYTES = 256 * 1024
"""Maximum size of the specs and blobs that one Raft log entry stages for a deployment. A larger blob gets its own entry. If the
last piece and the manifest together fit this limit they share an entry, which leaves room for the resulting state changes.
"""

STAGE_ATTEMPTS = 3
"""Number of attempts to store a deployment's specs and blobs. They can be garbage-collected before the deployment references
them.
"""


class Submitter(Protocol):
    """Interface through which a deployment submits its specs, blobs and manifest to the writer loop."""

    @property
    def view(self) -> View: ...

    async def submit_all(self, inputs: Sequence[Input]) -> tuple[Reply, ...]: ...


class PreparedStacks(msgspec.Struct, frozen=True, kw_only=True):
    """Stacks that are ready to deploy: their manifests, and all specs, configs and secrets that the manifests reference."""

    manifests: tuple[StackManifest, ...]
    specs: tuple[SpecRow, ...]
    blobs: tuple[Blob, ...]


def prepare(stacks: Iterable[tuple[StackSpec, Owner]], sealer: SecretSealer) -> PreparedStacks:
    """Compute digests for all content in `stacks`, and seal the secrets.

    External objects get no digest; the engine fills in the cluster's. Digests supplied in `stacks` are ignored, because knowing
    another stack's secret digest would otherwise give access to the secret. Raises Refused if a service uses a config or secret
    that its stack neither defines nor declares external.
    """
    return _merge([_prepared(stack, owner, sealer) for stack, owner in stacks])


class CachingPreparer:
    """Prepares the stacks of one git source for deployment and caches the results, because a commit usually changes one stack
    out of hundreds.
    """

    def __init__(self, sealer: SecretSealer) -> None:
        self._sealer = sealer
        self._known: dict[str, tuple[StackSpec, Owner, PreparedStacks]] = {}

    def prepare(self, stacks: Iterable[tuple[StackSpec, Owner]]) -> PreparedStacks:
        """Compute the stacks' digests and encrypt their secrets, reusing the result for each stack that is the same object as
        in the previous call.
        """
        self._known = {stack.name: self._prepared(stack, owner) for stack, owner in stacks}
        return _merge([prepared for _, _, prepared in self._known.values()])

    def _prepared(self, stack: StackSpec, owner: Owner) -> tuple[StackSpec, Owner, PreparedStacks]:
        known = self._known.get(stack.name)
        if known is not None and known[0] is stack and known[1] == owner:
            return known
        return stack, owner, _prepared(stack, owner, self._sealer)


def _merge(parts: Sequence[PreparedStacks]) -> PreparedStacks:
    specs = {row.digest: row for part in parts for row in part.specs}
    blobs = {row.digest: row for part in parts for row in part.blobs}
    manifests = tuple(manifest for part in parts for manifest in part.manifests)
    return PreparedStacks(manifests=manifests, specs=tuple(specs.values()), blobs=tuple(blobs.values()))


def _prepared(stack: StackSpec, owner: Owner, sealer: SecretSealer) -> PreparedStacks:
    specs: dict[SpecDigest, SpecRow] = {}
    blobs: dict[BlobDigest, Blob] = {}
    secrets = _seal(stack, sealer, blobs)
    configs = {config.name: blob_digest(config.data) for config in stack.configs}
    for config in stack.configs:
        blobs[configs[config.name]] = Blob(digest=configs[config.name], data=config.data)
    known = _Digests(
        {one.name: BlobDigest("") for one in stack.externals if one.kind is ExternalKind.CONFIG} | configs,
        {one.name: BlobDigest("") for one in stack.externals if one.kind is ExternalKind.SECRET} | secrets,
    )
    manifest = StackManifest(
        name=stack.name,
        owner=owner,
        services=tuple(_manifest(service, known, specs) for service in stack.services),
        networks=stack.networks,
        configs=tuple(_config(config, configs[config.name]) for config in stack.configs),
        secrets=tuple(_secret(secret, secrets[secret.name]) for secret in stack.secrets),
        externals=stack.externals,
    )
    return PreparedStacks(manifests=(manifest,), specs=tuple(specs.values()), blobs=tuple(blobs.values()))


class _Digests(NamedTuple):
    """Digests of the configs and secrets that a stack's services may use, by name."""

    configs: Mapping[str, BlobDigest]
    secrets: Mapping[str, BlobDigest]


def _config(config: ConfigSpec, digest: BlobDigest) -> FileManifest:
    return FileManifest(name=config.name, digest=digest, labels=config.labels, template=config.template)


def _secret(secret: SecretSpec, digest: BlobDigest) -> FileManifest:
    return FileManifest(
        name=secret.name,
        digest=digest,
        labels=secret.labels,
        template=secret.template,
        driver=secret.driver,
        driver_options=secret.driver_options,
    )


def _seal(stack: StackSpec, sealer: SecretSealer, blobs: dict[BlobDigest, Blob]) -> dict[str, BlobDigest]:
    """Seal the stack's secrets into `blobs` and return their digests by name. A driver-provided secret has no digest."""
    names: dict[str, BlobDigest] = {}
    for secret in stack.secrets:
        if secret.driver:
            names[secret.name] = BlobDigest("")
            continue
        digest = names[secret.name] = sealer.secret_digest(secret.data)
        if digest not in blobs:
            blobs[digest] = Blob(digest=digest, data=sealer.seal_blob(secret.data, digest), sealed=True)
    return names


def _manifest(service: ServiceSpec, known: _Digests, specs: dict[SpecDigest, SpecRow]) -> ServiceManifest:
    container = service.task.container
    configs = tuple(_with_digest("config", ref, known.configs) for ref in container.configs)
    secrets = tuple(_with_digest("secret", ref, known.secrets) for ref in container.secrets)
    container = msgspec.structs.replace(container, configs=configs, secrets=secrets)
    task = msgspec.structs.replace(service.task, container=container)
    digest = spec_digest(task)
    specs[digest] = SpecRow(digest=digest, spec=task)
    return ServiceManifest(name=service.name, spec=digest, settings=service.settings)


def _with_digest(kind: str, ref: FileRef, known: Mapping[str, BlobDigest]) -> FileRef:
    if ref.source not in known:
        raise Refused("deploy.content.missing", f'the stack uses the {kind} "{ref.source}" but has no content for it')
    return msgspec.structs.replace(ref, digest=known[ref.source])


def staging_inputs(prepared: PreparedStacks, view: View) -> Iterator[StageContent]:
    """Yield the specs and blobs that are not stored yet, in pieces that fit a Raft log entry."""
    specs: list[SpecRow] = []
    blobs: list[Blob] = []
    size = 0
    rows: tuple[SpecRow | Blob, ...] = (*prepared.specs, *prepared.blobs)
    for row in rows:
        if row.key in (view.specs if isinstance(row, SpecRow) else view.blobs):
            continue
        row_size = len(encode(row))
        if size and size + row_size > STAGE_BYTES:
            yield StageContent(specs=tuple(specs), blobs=tuple(blobs))
            specs, blobs, size = [], [], 0
        size += row_size
        if isinstance(row, SpecRow):
            specs.append(row)
        else:
            blobs.append(row)
    if specs or blobs:
        yield StageContent(specs=tuple(specs), blobs=tuple(blobs))


async def deploy(writer: Submitter, prepared: PreparedStacks, command: DeployRevision) -> Reply:
    """Store any missing specs and blobs, then deploy the stacks. A small stack needs only one Raft log entry. Raises the writer
    loop's errors.
    """
    for _attempt in range(STAGE_ATTEMPTS - 1):
        reply = await _deploy_once(writer, prepared, command)
        if not (isinstance(reply, Rejected) and reply.code == "deploy.content.missing"):
            return reply
    return await _deploy_once(writer, prepared, command)


async def _deploy_once(writer: Submitter, prepared: PreparedStacks, command: DeployRevision) -> Reply:
    pieces = list(staging_inputs(prepared, writer.view))
    along = pieces[-1:] if pieces and len(encode(pieces[-1])) + len(encode(command)) <= STAGE_BYTES else []
    for piece in pieces[: len(pieces) - len(along)]:
        (staged,) = await writer.submit_all((piece,))
        if isinstance(staged, Rejected):
            return staged
    *staged_along, reply = await writer.submit_all((*along, command))
    return next((one for one in staged_along if isinstance(one, Rejected)), reply)
