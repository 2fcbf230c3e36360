"""Tests of RPC authorization by certificate and by stored state."""

from __future__ import annotations

import asyncio
from contextlib import AsyncExitStack
from types import SimpleNamespace

import msgspec
import pytest
from cryptography.x509.oid import NameOID

from stackd.api.cluster import BECOME_MANAGER, CLUSTER_METHODS, JOIN_TOKEN, RENEW
from stackd.api.content import CONTENT_METHODS
from stackd.api.control.methods import METHODS
from stackd.api.control.service import APPLY, DOWN, EVENTS, STATUS
from stackd.api.directories import DIRECTORY_METHODS
from stackd.api.rpc.method import AnyMethod, Caller
from stackd.api.transport import forwarding
from stackd.api.transport.mtls import Peer
from stackd.base.errors import Refused, Unavailable
from stackd.base.time import DAY, SECOND, Instant
from stackd.engine.state.model import Node, User
from stackd.engine.state.values import Principal, PrincipalKind, Role, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.auth.authorization import MAX_STREAMS_PER_USER, Authorizer
from stackd.security.identity import NodeIdentity, UserIdentity, subject_of
from tests.support.simulator.loop import run
from tests.unit.manager.auth.authorization_support import ANN, MANAGER, State, a_peer, node

METHOD = {method.full_name: method for method in (*METHODS, *CLUSTER_METHODS, *CONTENT_METHODS, *DIRECTORY_METHODS)}


USERS = (("vic", UserRole.VIEWER), ("ada", UserRole.ADMIN))


def user(name: str, role: UserRole, cluster: str = "c1") -> Peer:
    return a_peer(UserIdentity(name, role, cluster))


def called_by(kind: PrincipalKind, name: str) -> Caller:
    return Caller(principal=Principal(kind=kind, name=name))


def named_by(peer: Peer) -> Caller:
    """Return the caller that another manager would name when it forwards this peer's call."""
    identity = peer.presented.identity
    if isinstance(identity, NodeIdentity):
        return msgspec.structs.replace(called_by(PrincipalKind.NODE, identity.node_id), node_role=identity.role)
    return called_by(PrincipalKind.CERTIFICATE, identity.name)


VIEWER = """
    Control: Version Status Plan Events Stacks Services Watch Tasks Inspect Nodes Networks NetworkNodes Volumes Configs Secrets
    Control: EnvironmentKeys
    Control: Previews
    Control: Requests
    Control: InspectConfig Logs Stats StatsHistory History FileKeys Sources Diff Registries PushedImages ReadDocker
    Control: BuildLogs ReadBuildLog Deployment Variables ImageLabels Applications
    Control: FollowDocker Who Why Urls BuildOutput SourceWaits CheckBuilders Picture BackupTargets Snapshots NetworkKeys
    Control: NamesRoot PreviewDataRollback DataRollback Rehearsal
    Control: PreviewRollback PlanSource PlanNodeLoss PlanAnyLoss Releases PreviewStackRollback PreviewStackDataRollback
    Control: LastPicture CreateSignIn SignIns RevokeSignIns Drift HostStats
    Control: UsageHistory
    Control: CheckTags
    Cluster: Info Quorum
"""
DEPLOYER = f"""{VIEWER}
    Control: StartRun StopRun FollowRun
    Control: Apply Sync Scale Update Rollback RemoveService RemoveStack ReleaseVolume RemoveVolume CreateNetwork
    Control: SyncStacks RetryCommit BuildOrders RebuildImages PushBuild FailBuild FailCheckedBuild
    Control: CommitResult CreateConfig CreateSecret RemoveObject UpdateContent SuspendSource ResumeSource ApproveSource GoBack
    Control: SetStopped Pause PushImages UnpushImage TryNews WriteDocker BackUpVolume RestoreVolume MoveVolume
    Control: ResumeBackups PlanAction RunAction SkipBackup Rehearse StopRehearsal RollbackStack Reread
    Content: Send
"""
LIMITED = """
    Control: StartRun StopRun FollowRun
    Control: EnvironmentKeys Drift Releases PreviewStackRollback RollbackStack PlanSource CheckTags
    Control: Version Who FileKeys NamesRoot Status History Stacks Networks Volumes Configs Secrets Sources PushedImages
    Control: Events Services Watch Tasks Inspect InspectConfig Logs Why Urls BuildOutput SourceWaits Plan Snapshots
    Control: BuildLogs ReadBuildLog Deployment Variables ImageLabels Applications
    Control: LastPicture CreateSignIn SignIns RevokeSignIns
    Control: Picture ReadDocker WriteDocker Stats StatsHistory UsageHistory
    Control: Requests
    Control: SyncStacks RetryCommit BuildOrders RebuildImages PushBuild FailBuild FailCheckedBuild
    Control: Apply Sync CommitResult Scale Update Pause SetStopped Rollback RemoveService RemoveStack PlanAction RunAction
    Control: CreateNetwork CreateConfig CreateSecret UpdateContent RemoveObject PushImages UnpushImage
    Control: ReleaseVolume RemoveVolume BackUpVolume RestoreVolume ResumeBackups MoveVolume
    Content: Send
"""
"""The calls of a deployer who is limited to some stacks. `test_stack_limits` checks that each stays within them."""
ADMIN = f"""{DEPLOYER}
    Control: AddEnvironmentKey BindKey StartStackDataRollback StartDataRollback CancelDataRollback
    Control: SetRecoveryKey ExportCluster BindNode PlanLabels PlanRebuild RebuildProgress PlanUndoDrift UndoDrift
    Control: UpdateCluster Down AddFileKey OpenFileKey PutSource RemoveSource LogIn LogOut Exec ExecInput RunCommand
    Control: DeployHotfix HotfixBuilds SetWebhook SetPreviews
    Control: AddBackupTarget RemoveBackupTarget RenewNetworkKeys Swarm RecordEngineRequest ProbeHost
    Cluster: JoinToken RotateToken UpdateNode RemoveNode ChangeCertificates RotateRoot SetAutolock UnlockKey Users
    Cluster: RemoveUser Backup IssueRestrictedUser RecordReboot
"""
A_WORKER = """
    Cluster: Renew Leave PlanLeave ReportForcedLeave FindNetwork AttachContainer DetachContainer
    Control: ReportPush
    Content: Fetch
"""
A_MANAGER = f"""{A_WORKER}
    Cluster: BecomeManager CheckMembership Epoch MoveManager NameSource
    Control: UseSignIn
    Content: Hold Free
    Directory: Read Wait Replaced
"""
CALLERS = {
    "viewer": (user("vic", UserRole.VIEWER), VIEWER),
    "deployer": (user("ann", UserRole.DEPLOYER), DEPLOYER),
    "limited deployer": (user("ci", UserRole.DEPLOYER), LIMITED),
    "deployer with --exec": (user("dev", UserRole.DEPLOYER), f"{LIMITED} Control: Exec ExecInput RunCommand"),
    "admin": (user("ada", UserRole.ADMIN), ADMIN),
    "worker": (node("w1", Role.WORKER), A_WORKER),
    "manager": (node("m1", Role.MANAGER), A_MANAGER),
    "removed user": (user("gone", UserRole.ADMIN), ""),
    "removed worker": (node("gone", Role.WORKER), ""),
    "removed manager": (node("gone", Role.MANAGER), "Cluster: Epoch"),
}


def calls(table: str) -> set[str]:
    lines = (line.split(": ") for line in table.strip().splitlines() if line.strip())
    return {f"{service.strip()}.{name}" for service, names in lines for name in names.split()}


@pytest.mark.parametrize("who", CALLERS)
@pytest.mark.parametrize("door", ["this manager", "another manager"])
def test_each_role_may_call_only_its_rpcs_and_refusals_are_logged(
    who: str, door: str, caplog: pytest.LogCaptureFixture
) -> None:
    state, (peer, allowed) = State(), CALLERS[who]
    state.write(*(User(name=name, role=role, created_at=Instant(0)) for name, role in USERS))
    state.write(User(name="ci", role=UserRole.DEPLOYER, created_at=Instant(0), limit=StackLimit(stacks=("shop",))))
    granted = StackLimit(stacks=("shop",), may_exec=True)
    state.write(User(name="dev", role=UserRole.DEPLOYER, created_at=Instant(0), limit=granted))
    named = None
    if door == "another manager":
        peer, named = node("m1", Role.MANAGER), named_by(peer)
    assert {name for name, method in METHOD.items() if state.allows(peer, method, named)} == calls(allowed)
    refused = [record.getMessage() for record in caplog.records]
    assert len(refused) == len(METHOD) - len(calls(allowed))
    name = (named or state.access.identify(peer)).principal
    assert all(f"who={name} from=10.0.0.1" in line for line in refused)


def test_nodes_may_call_only_the_rpcs_for_their_role() -> None:
    state = State()
    allowed = {
        (name, method.name)
        for name, peer in (("worker", node("w1", Role.WORKER)), ("manager", node("m1", Role.MANAGER)))
        for method in METHOD.values()
        if state.allows(peer, method)
    }
    assert allowed == {
        ("worker", "Renew"),
        ("worker", "Leave"),
        ("worker", "PlanLeave"),
        ("worker", "ReportForcedLeave"),
        ("worker", "FindNetwork"),
        ("worker", "AttachContainer"),
        ("worker", "DetachContainer"),
        ("worker", "Fetch"),
        ("worker", "ReportPush"),
        ("manager", "ReportPush"),
        ("manager", "Renew"),
        ("manager", "Leave"),
        ("manager", "PlanLeave"),
        ("manager", "ReportForcedLeave"),
        ("manager", "FindNetwork"),
        ("manager", "AttachContainer"),
        ("manager", "DetachContainer"),
        ("manager", "Fetch"),
        ("manager", "Read"),
        ("manager", "Wait"),
        ("manager", "Replaced"),
        ("manager", "Hold"),
        ("manager", "Free"),
        ("manager", "UseSignIn"),
        ("manager", "BecomeManager"),
        ("manager", "CheckMembership"),
        ("manager", "Epoch"),
        ("manager", "MoveManager"),
        ("manager", "NameSource"),
    }


def test_manager_role_requires_both_the_node_record_and_the_certificate() -> None:
    state = State()
    assert not state.allows(node("w1", Role.MANAGER), BECOME_MANAGER)
    assert not state.allows(node("m1", Role.WORKER), BECOME_MANAGER)


def test_unknown_callers_and_certificates_of_other_clusters_are_refused() -> None:
    state = State()
    assert not state.allows(node("stranger", Role.WORKER), RENEW)
    assert not state.allows(node("w1", Role.WORKER, "c2"), RENEW)
    assert not state.allows(user("ann", UserRole.DEPLOYER, "c2"), STATUS)
    assert not state.allows(user("stranger", UserRole.ADMIN), STATUS)


def test_user_permissions_are_limited_by_both_record_and_certificate() -> None:
    state = State()
    for certificate, reached in (
        (UserRole.VIEWER, [STATUS]),
        (UserRole.DEPLOYER, [STATUS, APPLY]),
        (UserRole.ADMIN, [STATUS, APPLY]),  # her stored role is deployer
    ):
        peer = user("ann", certificate)
        assert [method for method in (STATUS, APPLY, DOWN, JOIN_TOKEN) if state.allows(peer, method)] == reached
    assert not state.allows(user("ann", UserRole.ADMIN), RENEW)


def test_call_forwarded_by_a_manager_gets_the_lesser_of_the_users_certificate_and_stored_roles() -> None:
    state, manager = State(), node("m1", Role.MANAGER)
    for certificate, role in ((UserRole.VIEWER, UserRole.VIEWER), (UserRole.ADMIN, UserRole.DEPLOYER)):
        caller = state.caller(user("ann", certificate), STATUS)
        assert caller.role is role
        assert state.caller(manager, STATUS, caller).role is role
    without_generation = called_by(PrincipalKind.CERTIFICATE, "ann")
    assert state.caller(manager, STATUS, without_generation).role is UserRole.DEPLOYER
    assert state.caller(manager, STATUS, called_by(PrincipalKind.LOCAL_USER, "0")).role is UserRole.ADMIN


def test_caller_identity_comes_from_the_client_certificate() -> None:
    state = State()
    assert str(state.caller(user("ann", UserRole.VIEWER), STATUS).principal) == "certificate:ann"
    assert str(state.caller(node("w1", Role.WORKER), RENEW).principal) == "node:w1"


def test_only_managers_may_forward_calls_and_the_original_callers_rights_apply() -> None:
    state, manager = State(), node("m1", Role.MANAGER)
    ann = called_by(PrincipalKind.CERTIFICATE, "ann")
    assert state.allows(manager, APPLY, ann)
    assert not state.allows(manager, JOIN_TOKEN, ann)
    assert not state.allows(node("w1", Role.WORKER), APPLY, ann)
    assert not state.allows(node("w1", Role.MANAGER), APPLY, ann)
    assert not state.allows(user("ann", UserRole.ADMIN), STATUS, ann)
    assert state.allows(manager, JOIN_TOKEN, called_by(PrincipalKind.LOCAL_USER, "0"))
    assert state.allows(manager, RENEW, called_by(PrincipalKind.NODE, "w1"))
    assert not state.allows(manager, RENEW, called_by(PrincipalKind.NODE, "stranger"))
    assert not state.allows(manager, APPLY, called_by(PrincipalKind.SYSTEM, "stackd"))
    assert not state.allows(manager, APPLY, called_by(PrincipalKind.SOURCE, "main"))


def test_demoted_manager_may_not_forward_calls() -> None:
    state = State()
    state.write(Node(id=MANAGER.id, created_at=Instant(0), role=Role.WORKER))
    assert not state.allows(node("m1", Role.MANAGER), APPLY, called_by(PrincipalKind.LOCAL_USER, "0"))


def test_agent_stream_is_authorized_as_the_node_in_its_certificate() -> None:
    state = State()
    assert state.access.authorize_agent(node("w1", Role.WORKER)) == "w1"
    for peer in (node("stranger", Role.WORKER), user("ann", UserRole.ADMIN)):
        with pytest.raises(Refused):
            state.access.authorize_agent(peer)


async def _stream(state: State, caller: Caller, method: AnyMethod) -> str:
    try:
        async with state.access.scope(caller, method):
            await asyncio.Event().wait()
    except Refused as refusal:
        return refusal.code
    return ""


def test_revoking_a_permission_ends_only_the_affected_streams() -> None:
    state = State()

    async def story() -> None:
        ann = asyncio.create_task(_stream(state, called_by(PrincipalKind.CERTIFICATE, "ann"), APPLY))
        other = asyncio.create_task(_stream(state, called_by(PrincipalKind.LOCAL_USER, "0"), APPLY))
        await asyncio.sleep(0)
        state.write(User(name="ann", role=UserRole.VIEWER, created_at=Instant(0)))
        assert await ann == "api.access.denied"
        state.write(delete=(ANN,))
        await asyncio.sleep(0)
        assert not other.done()
        other.cancel()

    asyncio.run(story())


def test_a_streams_own_timeout_is_not_reported_as_access_denied() -> None:
    state = State()

    async def story() -> None:
        with pytest.raises(TimeoutError):
            async with state.access.scope(called_by(PrincipalKind.LOCAL_USER, "0"), STATUS):
                raise TimeoutError("of the stream's own")

    asyncio.run(story())


def test_limit_of_64_streams_per_user_does_not_affect_other_users_or_nodes(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        state = State()
        state.write(User(name="bob", role=UserRole.VIEWER, created_at=Instant(0)))
        ann, bob = user("ann", UserRole.DEPLOYER), user("bob", UserRole.VIEWER)
        async with AsyncExitStack() as open_streams:
            for _ in range(MAX_STREAMS_PER_USER):
                await open_streams.enter_async_context(state.access.scope(state.caller(ann, EVENTS), EVENTS))
            with pytest.raises(Refused) as refused:
                await open_streams.enter_async_context(state.access.scope(state.caller(ann, EVENTS), EVENTS))
            assert refused.value.code == "api.streams.too_many"
            assert state.allows(ann, STATUS)
            await open_streams.enter_async_context(state.access.scope(state.caller(bob, EVENTS), EVENTS))
            assert state.access.authorize_agent(node("w1", Role.WORKER)) == "w1"
        async with state.access.scope(state.caller(ann, EVENTS), EVENTS):
            pass

    asyncio.run(main())
    assert "who=certificate:ann from=10.0.0.1 method=Events" in caplog.text


LIMIT = StackLimit(stacks=("shop",))
LIMITED_CERTIFICATE = UserIdentity("ann", UserRole.DEPLOYER, "c1", is_limited=True)


def test_certificate_of_a_user_restricted_to_some_stacks_is_refused_if_the_user_record_has_lost_the_restriction() -> None:
    state, manager = State(), node("m1", Role.MANAGER)
    state.write(msgspec.structs.replace(ANN, limit=LIMIT))
    caller = state.caller(a_peer(LIMITED_CERTIFICATE), STATUS)
    assert state.caller(manager, STATUS, caller).limit == LIMIT
    state.write(ANN)
    assert not state.allows(a_peer(LIMITED_CERTIFICATE), STATUS)
    assert not state.allows(manager, STATUS, caller)


def test_earlier_releases_can_read_neither_the_certificate_nor_the_forwarded_call_of_a_limited_user() -> None:
    (unit,) = subject_of(LIMITED_CERTIFICATE).get_attributes_for_oid(NameOID.ORGANIZATIONAL_UNIT_NAME)
    assert unit.value not in [f"stackd-{role}" for role in (*UserRole, *Role)]
    caller = msgspec.structs.replace(called_by(PrincipalKind.CERTIFICATE, "ann"), limit=LIMIT)
    metadata = forwarding._metadata(caller)
    with pytest.raises(msgspec.DecodeError):
        msgspec.msgpack.decode(metadata[0][1])
    context = SimpleNamespace(invocation_metadata=lambda: metadata)
    assert forwarding.forwarded_caller(context, node("m1", Role.MANAGER)) == caller


def test_open_stream_ends_when_its_user_is_restricted_to_some_stacks() -> None:
    async def scenario() -> None:
        state = State()
        async with state.access.scope(state.caller(user("ann", UserRole.DEPLOYER), EVENTS), EVENTS):
            state.write(msgspec.structs.replace(ANN, limit=LIMIT))
            await asyncio.sleep(60)

    with pytest.raises(Refused, match="revoked or reduced"):
        run(scenario())


def test_calls_and_streams_on_an_open_connection_end_when_the_certificate_expires() -> None:
    async def scenario() -> None:
        state, time = State(), asyncio.get_running_loop().time
        started = time()
        state.access = Authorizer(lambda: state.store.view, lambda: Instant(round((time() - started) * SECOND)))
        caller = state.caller(user("ann", UserRole.DEPLOYER), EVENTS)
        with pytest.raises(Unavailable, match="has expired"):
            async with state.access.scope(caller, EVENTS):
                await asyncio.sleep(2 * DAY / SECOND)
        await asyncio.sleep(1)
        with pytest.raises(Unavailable, match="has expired"):
            state.access.check(caller, STATUS)

    run(scenario())
