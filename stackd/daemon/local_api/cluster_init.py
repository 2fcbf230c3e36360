"""Carries out `stackd cluster init`. A manager's code is imported where it is used, so that workers don't load it."""

from __future__ import annotations

import msgspec

from stackd.api.node import InitRequest
from stackd.api.rpc.method import Caller
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import Refused, StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.daemon.local_api.role_change import in_cluster, requested_addresses, switch_role
from stackd.daemon.local_api.typed_addresses import look_up
from stackd.daemon.roles import base
from stackd.daemon.roles.listen_addresses import (
    Addresses,
    check_free,
    is_local_address,
    listening_for,
    resolve_addresses,
    resolve_data_path,
    update_addresses,
)
from stackd.daemon.roles.manager_code import is_manager, load_manager_code
from stackd.daemon.roles.supervisor import Supervisor
from stackd.daemon.state.identity import AdvertisedHost
from stackd.engine.state.host_policy import DATA_FOLDERS, EVERYTHING
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.networks.encryption import is_undecided
from stackd.engine.state.values import Role
from stackd.net.constants import WIREGUARD_PORT
from stackd.security.identity import NodeKey
from stackd.security.keyring import NodeKeys
from stackd.security.keys import Purpose


async def init_cluster(supervisor: Supervisor, request: InitRequest, caller: Caller) -> None:
    """Make this node the first manager of a joinable cluster. Raises Refused with daemon.in_cluster,
    daemon.advertise.unclear or api.listen.failed, or the error for an invalid root CA.
    """
    state = supervisor.role.state
    if state == base.MANAGER and request.force_new:
        await _force_new(supervisor, request)
        return
    if state not in (base.IDLE, base.ALONE):
        raise in_cluster("run `stackd cluster join-token worker` to see how other nodes can join it")
    listen, advertise = requested_addresses(supervisor, request.listen, request.advertise)
    addresses = resolve_addresses(listen, advertise)
    typed = await look_up(addresses.advertise) if advertise else AdvertisedHost()
    if not listen:
        addresses = listening_for(addresses, typed.ip)
    check_free(addresses.listen)
    data_path_address = resolve_data_path(request.data_path_address)
    _check_data_path_port(request.data_path_port, is_new=state == base.IDLE)
    if request.root:
        await load_manager_code()
        from stackd.manager.auth.issuer import check_root

        check_root(request.root, request.key, supervisor.clock.now())
    if state == base.IDLE:
        supervisor.create_cluster(request.data_path_port)
        await switch_role(supervisor, lambda: _is_initialized(supervisor))
        await _restrict_host_access(supervisor, caller)
    supervisor.data_dir.save(
        msgspec.structs.replace(
            supervisor.data_dir.identity,
            data_path_address=data_path_address,
            advertise_carries_traffic=bool(advertise),
            advertised_host=typed,
        )
    )
    await _make_joinable(supervisor, addresses, request, caller)


def _check_data_path_port(port: int, *, is_new: bool) -> None:
    """Raise Refused unless `port` is 0, or a port that a new cluster can use for VXLAN."""
    if port and (not 1024 <= port <= 49151 or port == WIREGUARD_PORT):
        text = f"Datapath port must be in range 1024-49151 and differ from WireGuard's {WIREGUARD_PORT}, not {port}"
        raise Refused("cluster.setting", text)
    if port and not is_new:
        hint = "set the data path port on a node that was started with `stackd daemon` and is in no cluster"
        raise Refused("cluster.setting", "cannot set the data path port of a node that already runs tasks", hint=hint)


async def _restrict_host_access(supervisor: Supervisor, caller: Caller) -> None:
    """Set a new cluster's default policy for what stacks may use on a host: only admins may use any path or privilege, and
    others are limited to a few data directories.
    """
    from stackd.engine.admit.inputs import UpdateCluster
    from stackd.manager.core.reply import accepted

    role = supervisor.role
    assert is_manager(role)
    command = UpdateCluster(principal=caller.principal, allow=DATA_FOLDERS, disallow=EVERYTHING)
    accepted(await role.manager.writer.submit(command))


def _is_initialized(supervisor: Supervisor) -> bool:
    """Return True once this node is a single-node cluster in which all features of this stackd release have been
    enabled.
    """
    role = supervisor.role
    cluster = role.manager.writer.view.cluster if is_manager(role) and role.state == base.ALONE else None
    return cluster is not None and cluster.feature_level == FEATURE_LEVEL


async def _make_joinable(supervisor: Supervisor, addresses: Addresses, request: InitRequest, caller: Caller) -> None:
    """Make a single-node cluster joinable: create the CA, record the address, issue a certificate and start the
    listeners.
    """
    from stackd.engine.admit.inputs import CreateAuthority, UpdateCluster
    from stackd.manager.core.reply import accepted

    role = supervisor.role
    assert is_manager(role)
    identity, manager, now = supervisor.data_dir.identity, role.manager, supervisor.clock.now()
    encrypts = request.encrypt_traffic
    if encrypts is None and request.encrypts_by_default and is_undecided(manager.writer.view):
        encrypts = True
    if encrypts is not None:
        setting = UpdateCluster(principal=caller.principal, encrypts_traffic=encrypts)
        accepted(await manager.writer.submit(setting))
    authority = _authority(supervisor, supervisor.data_dir.open_keys(supervisor.unlock_key), request)
    accepted(await manager.writer.submit(CreateAuthority(authority=authority, principal=caller.principal)))
    if identity.data_path_port:
        accepted(await manager.writer.submit(UpdateCluster(principal=caller.principal, data_path_port=identity.data_path_port)))
    await role.member.add(identity.node_id, addresses.advertise.consensus)
    key = NodeKey.create()
    certificate = manager.issuer.issue_node(key.request(), identity.node_id, Role.MANAGER)
    named = msgspec.structs.replace(
        identity, listen=str(addresses.listen), advertise=str(addresses.advertise), managers=(str(addresses.advertise),)
    )
    supervisor.data_dir.save_membership(named, certificate, key, manager.issuer.roots, now)
    await switch_role(supervisor, lambda: _is_leader(supervisor))


async def _force_new(supervisor: Supervisor, request: InitRequest) -> None:
    """Restart this manager as the only one of its cluster, keeping its Raft log and its tasks. Raises StackdError."""
    from stackd.raft.membership import Membership, decode_membership
    from stackd.raft.restore import recover

    data_dir, failures = supervisor.data_dir, []
    identity, keys = data_dir.identity, data_dir.open_keys(supervisor.unlock_key)
    former = Addresses(ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise))
    addresses = update_addresses(former, request.listen, request.advertise)
    if addresses.listen.port != former.listen.port or not is_local_address(addresses.listen.host):
        check_free(addresses.listen)
    first = decode_membership(identity.membership) if identity.membership else Membership.sole(identity.node_id)

    def make_sole_manager() -> None:
        try:
            recover(data_dir.log, keys.log, first, addresses.advertise.consensus)
            listen, advertise = str(addresses.listen), str(addresses.advertise)
            data_dir.save(msgspec.structs.replace(data_dir.identity, listen=listen, advertise=advertise, managers=(advertise,)))
        except StackdError as error:
            failures.append(error)

    supervisor.run_between_roles(make_sole_manager)
    await switch_role(supervisor, lambda: bool(failures) or _is_leader(supervisor))
    if failures:
        raise failures[0]


def _authority(supervisor: Supervisor, keys: NodeKeys, request: InitRequest) -> CertificateAuthority:
    from stackd.manager.auth.issuer import new_authority

    return new_authority(
        keys.cluster.sealer(Purpose.AUTHORITY),
        supervisor.data_dir.identity.cluster_id,
        supervisor.clock.now(),
        root=request.root,
        key=request.key,
    )


def _is_leader(supervisor: Supervisor) -> bool:
    role = supervisor.current_role
    return is_manager(role) and role.state == base.MANAGER and role.manager.role.dispatcher is not None
