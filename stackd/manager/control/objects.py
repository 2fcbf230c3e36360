"""Handlers that list, create and remove networks, configs and secrets.

Secret content is write-only: it is sealed here, and no response or log line contains it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial

from stackd.api.control import service as control
from stackd.api.control.networks import CREATE_NETWORK, NETWORK_KEYS, NETWORKS, RENEW_NETWORK_KEYS, NetworkRequest, Networks
from stackd.api.control.objects import (
    CONFIGS,
    CREATE_CONFIG,
    CREATE_SECRET,
    INSPECT_CONFIG,
    REMOVE_OBJECT,
    SECRETS,
    UPDATE_CONTENT,
    ConfigDetail,
    Configs,
    ContentRequest,
    FileRequest,
    RemoveRequest,
    Secrets,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import ConfigView, NetworkKeysView, NetworkView, SecretView, SubnetView, rfc3339
from stackd.base.errors import NotFound, Refused
from stackd.base.ids import BlobDigest
from stackd.base.records import pairs
from stackd.engine.admit.commands.networks.network_keys import nodes_on_encrypted_networks
from stackd.engine.admit.inputs import CreateFile, CreateNetwork, RemoveObject, RenewNetworkKeys, StageContent, UpdateFile
from stackd.engine.admit.references import names_in
from stackd.engine.allocate.ip_ranges import address_space
from stackd.engine.state.model import Blob, Config, Network, Secret
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.networks.network_keys import key_round_of
from stackd.engine.state.sources.ownership import secrets_of_settings
from stackd.engine.state.status import NetworkStatus
from stackd.engine.state.store import View
from stackd.engine.state.values import NodeState
from stackd.manager.core.interfaces import Execute, SecretSealer
from stackd.manager.core.lookup import node_name
from stackd.manager.networks.attached_containers import attachments_to
from stackd.manager.views import ContainedViews
from stackd.spec.files import MAX_CONFIG_BYTES, MAX_SECRET_BYTES
from stackd.spec.stack import ExternalKind
from stackd.spec.stack.digest import blob_digest
from stackd.spec.stack.redact import redact_options


class ObjectHandlers:
    """RPC handlers for networks, configs and secrets."""

    def __init__(self, show: Callable[[], ContainedViews], command: Execute, sealer: SecretSealer) -> None:
        self._show = show
        self._command = command
        self._sealer = sealer

    @property
    def _view(self) -> View:
        return self._show().view

    @handles(NETWORKS)
    async def networks(self, request: Empty, caller: Caller) -> Networks:
        view, users = self._view, ObjectUsage(self._view, ExternalKind.NETWORK)
        return Networks(
            items=self._listed(view.networks.values(), NetworkView, lambda row: network_view(view, row, users, caller))
        )

    @handles(CONFIGS)
    async def configs(self, request: Empty, caller: Caller) -> Configs:
        view, users = self._view, ObjectUsage(self._view, ExternalKind.CONFIG)
        return Configs(items=self._listed(view.configs.values(), ConfigView, lambda row: config_view(view, row, users)))

    @handles(SECRETS)
    async def secrets(self, request: Empty, caller: Caller) -> Secrets:
        users = ObjectUsage(self._view, ExternalKind.SECRET)
        return Secrets(
            items=self._listed(self._view.secrets.values(), SecretView, lambda row: secret_view(self._view, row, users))
        )

    def _listed[T: (Network, Config, Secret), V: (NetworkView, ConfigView, SecretView)](
        self, rows: Iterable[T], kind: type[V], build: Callable[[T], V]
    ) -> tuple[V, ...]:
        """Return the API representations of `rows`, sorted by name. An exception affects only its own row."""
        show = self._show()
        return tuple(show.named(row, kind, partial(build, row)) for row in _by_name(rows))

    @handles(INSPECT_CONFIG)
    async def inspect_config(self, request: control.NameRequest, caller: Caller) -> ConfigDetail:
        row = self._view.configs.get(request.name)
        blob = self._view.blobs.get(row.digest) if row is not None else None
        if row is None or blob is None:
            raise NotFound("object.unknown", f'no config named "{request.name}"', hint="run `stackd config ls` to list configs")
        return ConfigDetail(config=config_view(self._view, row, ObjectUsage(self._view, ExternalKind.CONFIG)), data=blob.data)

    @handles(CREATE_NETWORK)
    async def create_network(self, request: NetworkRequest, caller: Caller) -> NetworkView:
        await self._command(CreateNetwork(spec=request.spec, principal=caller.principal, role=caller.role))
        row = self._view.networks.get(request.spec.name)
        assert row is not None
        return network_view(self._view, row, ObjectUsage(self._view, ExternalKind.NETWORK), caller)

    @handles(NETWORK_KEYS)
    async def network_keys(self, request: Empty, caller: Caller) -> NetworkKeysView:
        return network_keys_view(self._view)

    @handles(RENEW_NETWORK_KEYS)
    async def renew_network_keys(self, request: Empty, caller: Caller) -> NetworkKeysView:
        await self._command(RenewNetworkKeys(principal=caller.principal))
        return network_keys_view(self._view)

    @handles(CREATE_CONFIG)
    async def create_config(self, request: FileRequest, caller: Caller) -> ConfigView:
        _check_size(ExternalKind.CONFIG, request.data, MAX_CONFIG_BYTES)
        await self._create(ExternalKind.CONFIG, request, caller)
        row = self._view.configs.get(request.name)
        assert row is not None
        return config_view(self._view, row, ObjectUsage(self._view, ExternalKind.CONFIG))

    @handles(CREATE_SECRET)
    async def create_secret(self, request: FileRequest, caller: Caller) -> SecretView:
        _check_size(ExternalKind.SECRET, request.data, MAX_SECRET_BYTES)
        await self._create(ExternalKind.SECRET, request, caller)
        row = self._view.secrets.get(request.name)
        assert row is not None
        return secret_view(self._view, row, ObjectUsage(self._view, ExternalKind.SECRET))

    async def _create(self, kind: ExternalKind, request: FileRequest, caller: Caller) -> None:
        blob = self._blob(kind, request.data)
        file = FileManifest(name=request.name, digest=blob.digest, labels=pairs(request.labels), template=request.template)
        await self._command(
            StageContent(blobs=(blob,)),
            CreateFile(kind=kind, file=file, principal=caller.principal, role=caller.role, stack=request.stack),
        )

    @handles(UPDATE_CONTENT)
    async def update_content(self, request: ContentRequest, caller: Caller) -> control.Services:
        """Replace the content of a config or secret, and return the services that are updated as a result."""
        kind, data = request.kind, request.data
        if kind is ExternalKind.NETWORK:
            raise Refused("object.unknown", "a network has no content")
        _check_size(kind, data, MAX_CONFIG_BYTES if kind is ExternalKind.CONFIG else MAX_SECRET_BYTES)
        blob = self._blob(kind, data)
        file = FileManifest(name=request.name, digest=blob.digest)
        update = UpdateFile(kind=kind, file=file, principal=caller.principal, role=caller.role)
        await self._command(StageContent(blobs=(blob,)), update)
        view, names = self._view, ObjectUsage(self._view, kind).of(request.name)
        users = (service for name in names if (service := view.service_named(name)) is not None)
        return control.Services(items=tuple(self._show().service(service) for service in users))

    def digest_of(self, kind: ExternalKind, data: bytes) -> BlobDigest:
        """Return the digest under which the content of a config or secret is stored."""
        return blob_digest(data) if kind is ExternalKind.CONFIG else self._sealer.secret_digest(data)

    def _blob(self, kind: ExternalKind, data: bytes) -> Blob:
        digest = self.digest_of(kind, data)
        if kind is ExternalKind.CONFIG:
            return Blob(digest=digest, data=data)
        return Blob(digest=digest, data=self._sealer.seal_blob(data, digest), sealed=True)

    @handles(REMOVE_OBJECT)
    async def remove_object(self, request: RemoveRequest, caller: Caller) -> Empty:
        command = RemoveObject(kind=request.kind, name=request.name, principal=caller.principal, override=request.override)
        await self._command(command)
        return Empty()


def _check_size(kind: ExternalKind, data: bytes, limit: int) -> None:
    """Refuse config or secret content that is empty or too large (semantics 26)."""
    if not 0 < len(data) <= limit:
        raise Refused("object.size", f"a {kind} must be 1 to {limit} bytes long, not {len(data)}")


class ObjectUsage:
    """Index of the services that use each network, config or secret, built in one pass over all services."""

    def __init__(self, view: View, kind: ExternalKind) -> None:
        self._services: dict[str, list[str]] = {}
        for service in view.services.values():
            row = view.specs.get(service.spec)
            if row is not None and not service.removing:
                for name in names_in(row.spec, kind):
                    self._services.setdefault(name, []).append(service.name)

    def of(self, name: str) -> tuple[str, ...]:
        return tuple(sorted(self._services.get(name, ())))


def network_view(view: View, network: Network, users: ObjectUsage, caller: Caller) -> NetworkView:
    status = view.network_statuses.get(network.id) or NetworkStatus(id=network.id, name=network.name)
    spec = network.spec
    return NetworkView(
        id=network.id,
        name=network.name,
        stack=network.stack,
        driver=spec.driver,
        state="removing" if network.removing else "waiting" if status.reason else "ready",
        message=status.error,
        subnets=tuple(SubnetView(subnet=one.subnet, gateway=one.gateway, ip_range=one.ip_range) for one in status.pools),
        vxlan_id=status.vni,
        internal=spec.internal,
        attachable=spec.attachable,
        ipv6=spec.ipv6,
        addresses=view.ledger.addresses.count_in_use(network.id),
        capacity=sum(address_space(pool).capacity for pool in status.pools),
        services=users.of(network.name),
        labels=dict(spec.labels),
        driver_options=dict(spec.driver_options if caller.sees_values else redact_options(spec.driver_options)),
        created_at=rfc3339(network.created_at),
        containers=attachments_to(view, network),
    )


def network_keys_view(view: View) -> NetworkKeysView:
    """Return the progress of a rotation of the overlay networks' encryption keys. Down nodes are omitted: they get a new key
    when they return.
    """
    key_round = view.cluster.key_round if view.cluster is not None else 0
    nodes = [status for status in nodes_on_encrypted_networks(view) if status.state is not NodeState.DOWN]
    waiting = (node_name(view, status.id) for status in nodes if key_round_of(status) < key_round)
    return NetworkKeysView(nodes=len(nodes), waiting=tuple(sorted(waiting)))


def config_view(view: View, config: Config, users: ObjectUsage) -> ConfigView:
    blob = view.blobs.get(config.digest)
    return ConfigView(
        id=config.id,
        name=config.name,
        stack=config.stack,
        state="removing" if config.removing else "ready",
        digest=config.digest,
        size_bytes=len(blob.data) if blob is not None else 0,
        template=config.template,
        services=users.of(config.name),
        labels=dict(config.labels),
        created_at=rfc3339(config.created_at),
        updated_at=rfc3339(config.updated_at),
    )


def secret_view(view: View, secret: Secret, users: ObjectUsage) -> SecretView:
    return SecretView(
        id=secret.id,
        name=secret.name,
        stack=secret.stack,
        state="removing" if secret.removing else "ready",
        template=secret.template,
        driver=secret.driver,
        services=users.of(secret.name),
        labels=dict(secret.labels),
        created_at=rfc3339(secret.created_at),
        updated_at=rfc3339(secret.updated_at),
        settings=secrets_of_settings(view).get(secret.name, ()),
    )


def _by_name[T: (Network, Config, Secret)](rows: Iterable[T]) -> list[T]:
    return sorted(rows, key=lambda row: row.name)
