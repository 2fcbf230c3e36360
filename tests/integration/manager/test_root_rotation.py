"""Tests of root CA rotation in a running Raft cluster, with a change of leader in the middle."""

from __future__ import annotations

from stackd.api.cluster import RotateRootRequest
from stackd.engine.state.model import CertificateAuthority
from stackd.engine.state.values import Role
from stackd.manager.dispatcher.node_config import manager_addresses, node_config
from stackd.manager.manager import Manager
from stackd.security.identity import verify_certificate
from tests.support.fakes.manager_cluster import ANN, Host, ManagerCluster, SystemClock, play


def authority(manager: Manager) -> CertificateAuthority:
    found = manager.writer.view.authority
    assert found is not None
    return found


def must_renew(manager: Manager, host: Host) -> bool:
    view = manager.writer.view
    return node_config(view, host.node_id, manager_addresses(view)).renew_within_ns is not None


def test_root_rotation_survives_a_leader_change_and_ends_when_all_nodes_have_renewed() -> None:
    async def story(hosts: ManagerCluster) -> None:
        await hosts.bootstrap()
        await hosts.join(Role.MANAGER)
        await hosts.join(Role.MANAGER)
        worker = await hosts.join(Role.WORKER)
        leader = (await hosts.leader()).manager
        old, old_token = authority(leader), leader.issuer.token(Role.WORKER)
        info = await leader.cluster.rotate_root(RotateRootRequest(), ANN)
        assert info.rotation is not None
        assert len(info.rotation.behind) == 4

        first, *others = hosts.hosts
        assert all(must_renew(leader, host) for host in hosts.hosts)
        await hosts.renew(first)
        # valid for a peer that trusts only the old root
        verify_certificate(first.certificate, old.root_pem, SystemClock().now())
        assert not must_renew(leader, first)

        await hosts.transfer_leadership()
        for host in others:
            assert authority(first.manager).rotation is not None
            await hosts.renew(host)
        await hosts.until(lambda: authority(first.manager).rotation is None)

        manager = (await hosts.leader()).manager
        await hosts.until(lambda: authority(manager).rotation is None)
        assert authority(manager).issuer != old.issuer
        assert manager.issuer.role_of(old_token.secret) is None
        for host in hosts.hosts:
            verify_certificate(host.certificate, manager.issuer.roots, SystemClock().now())
            assert not must_renew(manager, host)
        assert (await hosts.ask_to_join(worker, Role.WORKER)).roots == authority(manager).root_pem

    play(story)
