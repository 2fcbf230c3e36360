"""The `docker swarm` endpoints, implemented with the RPC calls that `stackd cluster` uses.

Init, join and leave act on the local node, so they are only available on its Unix socket, as with `stackd` itself.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Any

import msgspec

from stackd.api.cluster import (
    CHANGE_CERTIFICATES,
    JOIN_TOKEN,
    ROTATE_ROOT,
    ROTATE_TOKEN,
    SET_AUTOLOCK,
    UNLOCK_KEY,
    UPDATE_NODE,
    AutolockRequest,
    ChangeCertificatesRequest,
    JoinTokenRequest,
    RotateRootRequest,
    UpdateNodeRequest,
)
from stackd.api.control.cluster_settings import UPDATE_CLUSTER, ClusterRequest
from stackd.api.node import (
    INIT_CLUSTER,
    JOIN_CLUSTER,
    LEAVE_CLUSTER,
    LOCAL_NODE,
    UNLOCK,
    InitRequest,
    JoinClusterRequest,
    LeaveClusterRequest,
    UnlockRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import RpcRouter
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import Refused, StackdError
from stackd.base.time import SECOND, Instant
from stackd.daemon.docker_api.leader_retry import call_leader
from stackd.daemon.roles.base import IDLE, LOCKED, MANAGER, NO_CLUSTER, WORKER
from stackd.daemon.roles.worker import PROMOTION
from stackd.docker_api import swarm
from stackd.docker_api.errors import http_error
from stackd.docker_api.request import DockerApiRequest
from stackd.docker_api.spec_from_json import decode_json_object
from stackd.engine.admit.commands.cluster.settings import with_address_pools
from stackd.engine.admit.inputs import UpdateCluster
from stackd.engine.admit.refusal import refusals_as_errors
from stackd.engine.state.model import Cluster
from stackd.engine.state.values import SYSTEM, Availability, Role
from stackd.http.messages import HttpError
from stackd.net.constants import DEFAULT_VXLAN_PORT

Read = Callable[[str], Awaitable[Any]]
"""Function that returns the decoded JSON response to a Docker API GET request for a path such as `swarm`."""

NO_TOKEN = "none-before-docker-swarm-init"
"""Placeholder token that `docker swarm join-token` prints on a single-node cluster that has no CA yet, and so can't be
joined.
"""

LEAVE_SECONDS = 20.0
"""Time that `docker swarm leave --force` spends trying to leave gracefully. After that, the node leaves without the managers'
consent.
"""

_LAST_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all "
    "current state of the swarm. Use `--force` to ignore this message."
)
_JOIN_TIMEOUT = "Timeout was reached before node joined. The attempt to join the swarm will continue in the background."
_LEAVE_LOCKED = "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message."


class SwarmHandlers:
    """Handlers of Docker's `/swarm` endpoints. `own` makes RPC calls that act on this daemon (init, join, leave, unlock), and
    is None for remote clients. `cluster` returns the router for cluster-wide RPC calls, and raises StackdError if there is
    none.
    """

    def __init__(self, own: RpcRouter | None, cluster: Callable[[], RpcRouter]) -> None:
        self._local_router = own
        self._cluster = cluster

    async def with_join_tokens(self, body: Any, caller: Caller) -> Any:
        """Add the join tokens to the swarm's JSON, if the caller may see them. Raises StackdError."""
        tokens = {}
        for role in Role:
            try:
                token = (await call_leader(self._cluster, JOIN_TOKEN, JoinTokenRequest(role=role), caller)).token
            except StackdError as error:
                if error.code == "api.access.denied":
                    return body
                if error.code != "cluster.authority.missing":
                    raise
                token = NO_TOKEN
            tokens[role.capitalize()] = token
        return {**body, "JoinTokens": tokens}

    async def local_node_info(self, caller: Caller) -> Any:
        """Return the node's own address and its known managers, for `docker info` on a non-manager."""
        if self._local_router is None:
            return {"NodeAddr": "", "RemoteManagers": None}
        local_node = await self._local_router.call(LOCAL_NODE, Empty(), caller)
        managers = [{"NodeID": "", "Addr": address} for address in local_node.managers]
        own = ManagerAddress.parse(local_node.advertise).host if local_node.advertise else ""
        return {"NodeAddr": own, "RemoteManagers": managers or None}

    async def unlock_key(self, caller: Caller) -> Any:
        return {"UnlockKey": (await call_leader(self._cluster, UNLOCK_KEY, Empty(), caller)).key}

    async def change(self, api_request: DockerApiRequest, body: bytes, caller: Caller, read: Read) -> Any:
        """Handle a request that modifies the swarm, and return the response body, or None. Raises HttpError or StackdError."""
        match api_request.path[1:]:
            case ("init",):
                return await self._init(_decode_body(body, swarm.InitRequest), caller, read)
            case ("join",):
                await self._join(_decode_body(body, swarm.JoinRequest), caller)
            case ("leave",):
                await self._leave(caller, force=api_request.is_true("force"))
            case ("unlock",):
                key = _decode_body(body, swarm.UnlockRequest).unlock_key
                await self._unlock(key, caller)
            case ("update",):
                await self._update(api_request, body, caller, read)
            case _:
                raise HttpError(404, "page not found")
        return None

    def _require_local(self, command: str) -> RpcRouter:
        if self._local_router is None:
            raise HttpError(
                403, f"this command only works locally: run `docker swarm {command}` on the node, using stackd's docker.sock"
            )
        return self._local_router

    async def _init(self, options: swarm.InitRequest, caller: Caller, read: Read) -> str:
        own, availability = self._require_local("init"), _availability(options.availability)
        if options.force_new_cluster and (await own.call(LOCAL_NODE, Empty(), caller)).state == MANAGER:
            recovery = InitRequest(listen=_listen(options.listen_addr), advertise=options.advertise_addr, force_new=True)
            return (await own.call(INIT_CLUSTER, recovery, caller)).node_id
        change = swarm.swarm_change(swarm.DEFAULT_SPEC, options.spec)
        data_path_port = 0 if options.data_path_port == DEFAULT_VXLAN_PORT else options.data_path_port
        request = InitRequest(
            listen=_listen(options.listen_addr),
            advertise=options.advertise_addr,
            root=change.root.encode(),
            key=change.key.encode(),
            data_path_address=options.data_path_addr,
            data_path_port=data_path_port,
            encrypts_by_default=not data_path_port,  # WireGuard would use another port than the one that the user has opened
        )
        networks = ClusterRequest(
            address_pools=options.default_addr_pool or None,
            subnet_bits=options.subnet_size if options.subnet_size not in (0, swarm.DEFAULT_SUBNET_BITS) else None,
        )
        if options.default_addr_pool:
            networks = msgspec.structs.replace(networks, subnet_bits=options.subnet_size or swarm.DEFAULT_SUBNET_BITS)
        _check_address_pools(networks)  # first, so that a refused request leaves no cluster behind
        node = (await own.call(INIT_CLUSTER, request, caller)).node_id
        if networks != ClusterRequest():
            await call_leader(self._cluster, UPDATE_CLUSTER, networks, caller)
        await self._apply_change(change, caller)
        if options.auto_lock_managers and not change.autolock:
            await call_leader(self._cluster, SET_AUTOLOCK, AutolockRequest(on=True), caller)
        if availability is not Availability.ACTIVE:
            await call_leader(self._cluster, UPDATE_NODE, UpdateNodeRequest(name=node, availability=availability), caller)
        return node

    async def _join(self, options: swarm.JoinRequest, caller: Caller) -> None:
        own, availability = self._require_local("join"), _availability(options.availability)
        if not options.remote_addrs:
            raise HttpError(400, "at least 1 RemoteAddr is required to join: give the address of a manager")
        for attempt, manager in enumerate(options.remote_addrs, 1):
            request = JoinClusterRequest(
                token=options.join_token,
                manager=manager,
                listen=_listen(options.listen_addr),
                advertise=options.advertise_addr,
                availability=availability,
                data_path_address=options.data_path_addr,
            )
            try:
                joined = await own.call(JOIN_CLUSTER, request, caller)
                if joined.message.startswith(PROMOTION):
                    raise HttpError(503, f"{_JOIN_TIMEOUT} It is waiting for {joined.message}.")
                return
            except StackdError as error:
                if error.code != "api.manager.unreachable" or attempt == len(options.remote_addrs):
                    raise

    async def _leave(self, caller: Caller, *, force: bool) -> None:
        """Leave the cluster. Docker requires --force for managers, so a forced leave first tries to leave cleanly."""
        own = self._require_local("leave")
        state = (await own.call(LOCAL_NODE, Empty(), caller)).state
        if state == LOCKED and not force:
            raise HttpError(503, _LEAVE_LOCKED)
        if force and state not in ("alone", "idle"):
            with contextlib.suppress(StackdError, TimeoutError):
                async with asyncio.timeout(LEAVE_SECONDS):
                    await own.call(LEAVE_CLUSTER, LeaveClusterRequest(), caller)
                return
        try:
            await own.call(LEAVE_CLUSTER, LeaveClusterRequest(force=force), caller)
        except StackdError as error:
            if error.code == "daemon.no_cluster":
                raise HttpError(503, "This node is not part of a swarm") from error
            if error.code != "node.demote.last":
                raise
            raise HttpError(503, _LAST_MANAGER) from error

    async def _unlock(self, key: str, caller: Caller) -> None:
        own = self._require_local("unlock")
        state = (await own.call(LOCAL_NODE, Empty(), caller)).state
        if state == IDLE:
            raise NO_CLUSTER.with_traceback(None)
        if state == WORKER:
            raise Refused("daemon.not_a_manager", "only a manager can be locked")
        await own.call(UNLOCK, UnlockRequest(key=key), caller)

    async def _update(self, api_request: DockerApiRequest, body: bytes, caller: Caller, read: Read) -> None:
        current = await read("swarm")
        swarm.check_version(current, api_request.query.get("version", ""))
        change = swarm.swarm_change(current["Spec"], decode_json_object(body) if body.strip() not in (b"", b"null") else {})
        names = {Role.WORKER: "rotateWorkerToken", Role.MANAGER: "rotateManagerToken"}
        roles, new_key = (
            [role for role, name in names.items() if api_request.flag(name)],
            api_request.flag("rotateManagerUnlockKey"),
        )
        if new_key and not (change.autolock or current["Spec"]["EncryptionConfig"]["AutoLockManagers"]):
            raise HttpError(
                400, "autolock is off, so there is no unlock key: enable it with `docker swarm update --autolock=true`"
            )
        if change.new_root is not None or change.root.strip() not in (
            "",
            current.get("TLSInfo", {}).get("TrustRoot", "").strip(),
        ):
            rotation = RotateRootRequest(root=change.root.encode(), key=change.key.encode())
            await call_leader(self._cluster, ROTATE_ROOT, rotation, caller)  # first, so that a refused one can be sent again
        await self._apply_change(change, caller)
        for role in roles:
            await call_leader(self._cluster, ROTATE_TOKEN, JoinTokenRequest(role=role), caller)
        if new_key:
            await call_leader(self._cluster, SET_AUTOLOCK, AutolockRequest(on=True, rotate=True), caller)

    async def _apply_change(self, change: swarm.SwarmChange, caller: Caller) -> None:
        if change.history is not None or change.kept is not None:
            settings = ClusterRequest(history=change.history, docker_settings=change.kept)
            await call_leader(self._cluster, UPDATE_CLUSTER, settings, caller)
        if change.certificate_life_ns is not None:
            life = ChangeCertificatesRequest(life_seconds=change.certificate_life_ns // SECOND)
            await call_leader(self._cluster, CHANGE_CERTIFICATES, life, caller)
        if change.autolock is not None:
            await call_leader(self._cluster, SET_AUTOLOCK, AutolockRequest(on=change.autolock), caller)


def _decode_body[T](body: bytes, form: type[T]) -> T:
    """Decode a JSON request body, ignoring null fields. Raises HttpError(400)."""
    data = {name: value for name, value in decode_json_object(body).items() if value is not None}
    try:
        return msgspec.convert(data, form)
    except msgspec.ValidationError as error:
        raise HttpError(400, f"invalid request: {error}") from error


def _check_address_pools(request: ClusterRequest) -> None:
    """Raise HttpError(400) if a new cluster would refuse the address pools or the subnet size."""
    command = UpdateCluster(principal=SYSTEM, address_pools=request.address_pools, subnet_bits=request.subnet_bits)
    try:
        with refusals_as_errors():
            with_address_pools(Cluster(id="", created_at=Instant(0)), command)
    except Refused as error:
        raise http_error(error) from None


def _listen(address: str) -> str:
    """Return the listen address that a Docker client asked for, or "" if it is just Docker's default, so that the address given
    when the stackd daemon was started applies.
    """
    return "" if address == swarm.DEFAULT_LISTEN_ADDRESS else address


def _availability(text: str) -> Availability:
    try:
        return Availability(text.lower() or Availability.ACTIVE)
    except ValueError:
        raise HttpError(400, f'invalid Availability: "{text}": must be one of {", ".join(Availability)}') from None
