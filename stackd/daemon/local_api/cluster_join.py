"""Carries out `stackd cluster join`, and reports each step for the waiting command."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable

from stackd import __version__
from stackd.api.node import JoinClusterRequest
from stackd.api.transport.addresses import DEFAULT_PORT, ManagerAddress, ip_version
from stackd.api.transport.join_protocol import JoinRequest, JoinResponse, join
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.daemon.local_api.role_change import in_cluster, requested_addresses, switch_role
from stackd.daemon.local_api.typed_addresses import look_up, with_join_address, with_typed_advertise
from stackd.daemon.roles import base
from stackd.daemon.roles.listen_addresses import Addresses, check_free, listening_for, resolve_addresses, resolve_data_path
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.supervisor import Supervisor
from stackd.daemon.roles.worker import WorkerRole
from stackd.daemon.state.identity import AdvertisedHost, Identity
from stackd.engine.state.values import Role
from stackd.net.overlay.encryption import encryption_obstacle
from stackd.security.identity import NodeKey
from stackd.security.tokens import JoinToken

_PLACEHOLDER_ADDRESS = "0.0.0.1"
"""Stand-in for this node's IP address as a manager will see it, which is known only after joining. It allows validating the
listen and advertise options before joining.
"""


async def join_cluster(supervisor: Supervisor, request: JoinClusterRequest, report: Callable[[str], None]) -> None:
    """Join a cluster. Raises Refused("daemon.in_cluster"), or the errors of `api.transport.join_protocol.join`."""
    if supervisor.role.state != base.IDLE:
        raise in_cluster("run `stackd cluster leave` to leave that cluster first")
    identity, response, key = await _be_admitted(supervisor, request, report)
    supervisor.data_dir.save_membership(
        supervisor.runtime.with_executor(identity),
        response.certificate,
        key,
        response.roots,
        supervisor.clock.now(),
    )
    report("joined, connecting to the leader")
    await switch_role(supervisor, lambda: supervisor.runtime.welcomed.is_set() and _has_its_role(supervisor))
    if isinstance(role := supervisor.current_role, WorkerRole) and role.promotion_error:
        text = f"this node has joined, but cannot become a manager: {role.promotion_error}"
        raise Unavailable(
            "daemon.join.not_promoted", text, hint="the node keeps retrying; run `stackd cluster leave` to cancel"
        )


async def _be_admitted(
    supervisor: Supervisor, request: JoinClusterRequest, report: Callable[[str], None]
) -> tuple[Identity, JoinResponse, NodeKey]:
    """Have the leader admit this node. Return its new identity with the addresses that work, the response and its key."""
    listen, advertise = requested_addresses(supervisor, request.listen, request.advertise)
    planned = resolve_addresses(listen, advertise, seen_as=_PLACEHOLDER_ADDRESS)
    data_path_address = resolve_data_path(request.data_path_address)
    typed = AdvertisedHost()
    if advertise and not data_path_address:
        typed = await look_up(planned.advertise, ip_version(ManagerAddress.parse(request.manager).host) or 4)
    key = supervisor.data_dir.joining_key()
    reached, response = await _request_join(request, key, planned.listen, typed.ip, report)
    addresses = resolve_addresses(listen, advertise, seen_as=response.peer)
    if not listen:
        addresses = listening_for(addresses, typed.ip)
    identity = _identity_in(response, addresses, data_path_address)
    report("joined, checking the addresses")
    if typed.host:
        identity = await with_typed_advertise(identity, typed, response)
    return await with_join_address(identity, reached, response), response, key


async def _request_join(
    request: JoinClusterRequest, key: NodeKey, listen: ManagerAddress, traffic_address: str, report: Callable[[str], None]
) -> tuple[ManagerAddress, JoinResponse]:
    """Send a request to join the cluster to the manager that the user named, and return its address and the response. The
    user may give the manager's main port or its port for joining nodes, which is two higher.
    """
    token = JoinToken.parse(request.token)
    join_request = JoinRequest(
        secret=token.secret,
        request=key.request(),
        hostname=socket.gethostname(),
        address=traffic_address,
        availability=request.availability,
        listen_error=_listen_error(listen),
        encryption_error=await asyncio.to_thread(encryption_obstacle),
        version=__version__,
    )
    last: StackdError | None = None
    for address in _join_addresses(request.manager):
        report(f"contacting {address}")
        try:
            return ManagerAddress.of_joiners(address), await join(address, token, join_request)
        except StackdError as error:
            if error.code not in ("api.manager.unreachable", "api.message.malformed"):
                raise
            last = last or error
    assert last is not None
    raise last


def _has_its_role(supervisor: Supervisor) -> bool:
    """Return True once a node that has just joined is running as the worker or manager that its certificate names and, if
    it is a manager, knows the Raft leader.
    """
    role, credentials = supervisor.current_role, supervisor.data_dir.credentials
    if credentials is None or credentials.presented.node.role is Role.WORKER:
        return role is not None
    return is_manager(role) and role.manager.managers.leader_address != ""


def _listen_error(listen: ManagerAddress) -> str:
    try:
        check_free(listen)
    except Refused as error:
        return error.message
    return ""


def _join_addresses(text: str) -> tuple[str, ...]:
    address = ManagerAddress.parse(text)
    if address.port == DEFAULT_PORT:
        return (address.joiners,)
    return (str(address), address.joiners)


def _identity_in(response: JoinResponse, addresses: Addresses, data_path_address: str) -> Identity:
    return Identity(
        node_id=NodeId(response.node_id),
        cluster_id=response.cluster,
        executor="",
        listen=str(addresses.listen),
        advertise=str(addresses.advertise),
        managers=response.managers,
        data_path_address=data_path_address,
        data_path_port=response.data_path_port,
    )
