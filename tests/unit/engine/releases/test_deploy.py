"""Tests of stack deployment: atomicity, minimal changes, ownership, ports, revisions and content collection."""

from __future__ import annotations

import msgspec
import pytest

from stackd.base.ids import BlobDigest, SpecDigest
from stackd.base.time import MINUTE, SECOND, Duration
from stackd.engine.admit.inputs import (
    Applied,
    ApplyStacks,
    DeployCommit,
    ForceUpdate,
    PutSource,
    Rejected,
    RemoveService,
    RemoveStack,
    Reply,
    RollbackService,
    ScaleService,
    SetSpec,
    StageContent,
)
from stackd.engine.outcome.revisions import REVISIONS_KEPT
from stackd.engine.slots.reaper import DEFAULT_HISTORY
from stackd.engine.slots.releases import manifest_retention
from stackd.engine.state.model import Blob, Revision, Source, SpecRow
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Owner, Principal, PrincipalKind, RevisionState, SourceKind
from stackd.manager.views import shown_stacks
from stackd.spec.stack import (
    REPLICAS_MAX,
    ContainerSpec,
    FailureAction,
    FileRef,
    Port,
    PublishMode,
    ServiceMode,
    TaskSpec,
    UpdateConfig,
)
from stackd.spec.stack.digest import blob_digest, spec_digest
from tests.support.builders.engine import BAD, CRASHING, TEST_USER, ToyCluster, a_spec, once, settings

SOURCE = Principal(kind=PrincipalKind.SOURCE, name="infra")
WEB = ("web", a_spec("v1"), settings(2))
DB = ("db", a_spec("db1"), settings(1))


def rejected(reply: Reply, code: str) -> Rejected:
    assert isinstance(reply, Rejected), reply
    assert reply.code == code
    assert reply.message
    return reply


def revision(cluster: ToyCluster, label: str) -> Revision:
    return next(row for row in cluster.view.revisions.values() if row.label == label)


def test_deployed_services_are_prefixed_with_the_stack_name() -> None:
    cluster = ToyCluster()
    reply = cluster.deploy(WEB, DB, label="c1")
    assert isinstance(reply, Applied)
    assert reply.changed
    assert [service.name for service in cluster.services()] == ["shop_db", "shop_web"]
    stack = cluster.view.stacks.get("shop")
    assert stack is not None
    assert stack.revision == reply.revision


def test_redeploying_an_unchanged_stack_writes_nothing() -> None:
    cluster = ToyCluster()
    first = cluster.deploy(WEB, DB)
    cluster.settle()
    before = cluster.entries
    again = cluster.deploy(WEB, DB)
    assert cluster.entries == before
    assert isinstance(first, Applied)
    assert again == Applied(changed=False, revision=first.revision)


def test_deploy_leaves_unchanged_services_alone() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, DB)
    cluster.settle()
    before = cluster.service("shop_db")
    kept = [task.id for task in cluster.running("shop_db")]
    cluster.deploy(("web", a_spec("v2"), settings(2)), DB)
    cluster.settle()
    assert cluster.service("shop_db") == before
    assert [task.id for task in cluster.running("shop_db")] == kept


def test_deploy_removes_a_service_that_is_no_longer_in_the_stack() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, DB)
    cluster.settle()
    cluster.deploy(WEB)
    assert cluster.view.service_named("shop_db") is None
    cluster.until(lambda: len(cluster.view.services) == 1)


def test_deploy_recreates_a_service_whose_mode_changes() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB)
    cluster.settle()
    old = cluster.service().id
    cluster.deploy(("web", a_spec("v1"), settings(mode=ServiceMode.GLOBAL)))
    assert cluster.service().id != old
    cluster.until(lambda: old not in cluster.view.services)
    cluster.settle()
    assert len(cluster.running()) == 1


def test_deployment_of_several_stacks_is_atomic() -> None:
    cluster = ToyCluster()
    good = a_spec("v1")
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(good), spec=good),)))
    before = cluster.entries

    def stack(name: str, digest: SpecDigest) -> StackManifest:
        service = ServiceManifest(name="web", spec=digest, settings=settings(1))
        return StackManifest(name=name, owner=Owner(source="infra"), services=(service,))

    stacks = (stack("one", spec_digest(good)), stack("two", SpecDigest("0" * 32)))
    reply = cluster.submit(DeployCommit(label="c1", source="infra", stacks=stacks, principal=SOURCE))
    rejected(reply, "deploy.content.missing")
    assert cluster.entries == before
    assert len(cluster.view.stacks) == 0


def test_deploy_is_rejected_if_the_data_of_a_config_was_not_uploaded_first() -> None:
    ref = FileRef(source="conf", target="/conf", digest=blob_digest(b"hello"))
    spec = TaskSpec(container=ContainerSpec(image="v1", configs=(ref,)))
    cluster = ToyCluster()
    rejected(cluster.deploy(("web", spec, settings(1))), "deploy.content.missing")
    cluster.submit(StageContent(blobs=(Blob(digest=ref.digest, data=b"hello"),)))
    assert isinstance(cluster.deploy(("web", spec, settings(1))), Applied)


def test_uploading_deployment_data_that_does_not_match_its_digest_is_rejected() -> None:
    cluster = ToyCluster()
    rejected(cluster.submit(StageContent(specs=(SpecRow(digest=SpecDigest("x"), spec=a_spec()),))), "deploy.content.digest")
    rejected(cluster.submit(StageContent(blobs=(Blob(digest=BlobDigest("x"), data=b"y"),))), "deploy.content.digest")


def test_uploading_deployment_data_that_is_already_stored_writes_nothing() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB)
    before = cluster.entries
    row = SpecRow(digest=spec_digest(WEB[1]), spec=WEB[1])
    assert cluster.submit(StageContent(specs=(row,))) == Applied(changed=False)
    assert cluster.entries == before


def test_manually_deploying_over_a_stack_synced_from_git_requires_the_adopt_flag() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, source="infra", principal=SOURCE)
    reply = rejected(cluster.deploy(("web", a_spec("v2"), settings(2))), "deploy.owner")
    assert "infra" in reply.message
    assert "--adopt" in reply.hint
    assert isinstance(cluster.deploy(("web", a_spec("v2"), settings(2)), adopt=True), Applied)
    stack = cluster.view.stacks.get("shop")
    assert stack is not None
    assert stack.owner.source == ""


def test_deployment_with_duplicate_stack_names_is_rejected() -> None:
    cluster = ToyCluster()
    stack = StackManifest(name="shop", owner=Owner(), services=())
    reply = cluster.submit(ApplyStacks(label="x", stacks=(stack, stack), principal=TEST_USER))
    rejected(reply, "deploy.stack.duplicate")


def published(port: int, mode: PublishMode = PublishMode.INGRESS, image: str = "v1") -> TaskSpec:
    return a_spec(image, ports=(Port(target=80, published=port, mode=mode),))


@pytest.mark.parametrize(
    ("first", "second", "refused"),
    [
        (PublishMode.INGRESS, PublishMode.INGRESS, True),
        (PublishMode.INGRESS, PublishMode.HOST, True),
        (PublishMode.HOST, PublishMode.INGRESS, True),
        (PublishMode.HOST, PublishMode.HOST, False),
    ],
)
def test_deploy_rejects_a_duplicate_published_port_unless_both_are_host_mode(
    first: PublishMode, second: PublishMode, refused: bool
) -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", published(8080, first), settings(1)))
    reply = cluster.deploy(("web", published(8080, second), settings(1)), stack="other")
    if refused:
        assert "shop_web" in rejected(reply, "deploy.port.conflict").message
        assert "other" not in cluster.view.stacks
    else:
        assert isinstance(reply, Applied)


def test_published_port_can_move_between_services_in_one_deployment() -> None:
    cluster = ToyCluster()
    cluster.deploy(("a", published(8080), settings(1)), ("b", a_spec("v1"), settings(1)))
    cluster.settle()
    reply = cluster.deploy(("a", a_spec("v1"), settings(1)), ("b", published(8080), settings(1)))
    assert isinstance(reply, Applied)
    cluster.settle()


def test_updated_service_does_not_conflict_with_its_own_port() -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", published(8080), settings(1)))
    assert isinstance(cluster.deploy(("web", published(8080, image="v2"), settings(1))), Applied)


def test_prune_removes_only_stacks_owned_by_the_syncing_git_source() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, stack="mine", source="infra", principal=SOURCE)
    cluster.deploy(WEB, stack="hand")
    prune = ("mine", "hand")
    cluster.submit(DeployCommit(label="c2", source="infra", stacks=(), principal=SOURCE, prune=prune))
    assert "mine" not in cluster.view.stacks
    assert "hand" in cluster.view.stacks
    cluster.until(lambda: len(cluster.view.services) == 1)


# Manual changes.


@pytest.mark.parametrize("override", [False, True])
def test_manual_changes_to_a_stack_synced_from_git_require_the_override_flag(override: bool) -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, source="infra", principal=SOURCE)
    cluster.settle()
    # needs no override, because the service still matches the source
    cluster.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
    cluster.settle()
    commands = [
        ScaleService(name="shop_web", replicas=5, principal=TEST_USER, override=override),
        RollbackService(name="shop_web", principal=TEST_USER, override=override),
        SetSpec(
            name="shop_web",
            spec=cluster.service().spec,
            settings=settings(7),
            principal=TEST_USER,
            override=override,
        ),
    ]
    for command in commands:
        reply = cluster.submit(command)
        if override:
            assert isinstance(reply, Applied)
            assert cluster.service().override
        else:
            assert "shop.yaml" in rejected(reply, "deploy.owned").hint
    for command in (
        RemoveService(name="shop_web", principal=TEST_USER, override=override),
        RemoveStack(name="shop", principal=TEST_USER, override=override),
    ):
        assert isinstance(cluster.submit(command), Applied if override else Rejected)


def test_next_git_sync_undoes_a_manual_override() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, source="infra", principal=SOURCE, label="c1")
    cluster.settle()
    cluster.submit(ScaleService(name="shop_web", replicas=5, principal=TEST_USER, override=True))
    cluster.deploy(WEB, source="infra", principal=SOURCE, label="c1")
    assert (cluster.service().settings.replicas, cluster.service().override) == (2, False)


def test_override_flag_is_cleared_when_git_matches_the_manual_change() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, source="infra", principal=SOURCE, label="c1")
    cluster.submit(ScaleService(name="shop_web", replicas=5, principal=TEST_USER, override=True))
    assert cluster.service().override
    cluster.deploy(("web", a_spec("v1"), settings(5)), source="infra", principal=SOURCE, label="c2")
    assert (cluster.service().settings.replicas, cluster.service().override) == (5, False)


def test_new_commit_without_changes_is_recorded_as_a_converged_deployment() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, source="infra", principal=SOURCE, label="c1")
    cluster.settle()
    tasks = cluster.tasks()
    reply = cluster.deploy(WEB, source="infra", principal=SOURCE, label="c2")
    assert isinstance(reply, Applied)
    revision = cluster.view.revisions.get(reply.revision)
    assert revision is not None
    assert (revision.label, revision.state) == ("c2", RevisionState.CONVERGED)
    assert cluster.tasks() == tasks
    assert cluster.deploy(WEB, source="infra", principal=SOURCE, label="c2") == Applied(changed=False, revision=revision.id)


def test_a_forced_update_is_not_undone_by_the_next_sync() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, source="infra", principal=SOURCE, label="c1")
    cluster.settle()
    cluster.submit(ForceUpdate(name="shop_web", principal=TEST_USER))
    cluster.settle()
    before = cluster.entries
    cluster.deploy(WEB, source="infra", principal=SOURCE, label="c1")
    assert cluster.entries == before


def test_command_with_a_stale_service_version_is_rejected() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB)
    version = cluster.service().version
    cluster.submit(ScaleService(name="shop_web", replicas=3, principal=TEST_USER, version=version))
    reply = cluster.submit(ScaleService(name="shop_web", replicas=4, principal=TEST_USER, version=version))
    rejected(reply, "service.stale")
    assert cluster.service().settings.replicas == 3


def test_status_reports_do_not_change_the_service_version() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB)
    version = cluster.service().version
    cluster.settle()
    assert cluster.service().version == version


def test_invalid_service_and_stack_commands_are_rejected() -> None:
    cluster = ToyCluster()
    rejected(cluster.submit(ScaleService(name="x", replicas=1, principal=TEST_USER)), "service.unknown")
    rejected(cluster.submit(RemoveStack(name="x", principal=TEST_USER)), "stack.unknown")
    cluster.deploy(WEB, ("agent", a_spec("v1"), settings(mode=ServiceMode.GLOBAL)))
    rejected(cluster.submit(ScaleService(name="shop_agent", replicas=1, principal=TEST_USER)), "service.scale.global")
    for replicas in (-1, REPLICAS_MAX + 1):
        scaling = ScaleService(name="shop_web", replicas=replicas, principal=TEST_USER)
        rejected(cluster.submit(scaling), "service.scale.range")
    rejected(cluster.submit(RollbackService(name="shop_web", principal=TEST_USER)), "service.rollback.none")
    wrong = SetSpec(name="shop_agent", spec=cluster.service("shop_agent").spec, settings=settings(1), principal=TEST_USER)
    rejected(cluster.submit(wrong), "service.mode")


# Revisions.


def test_deployment_is_in_progress_until_its_services_converge() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, DB, label="c1")
    assert revision(cluster, "c1").state is RevisionState.ROLLING
    cluster.settle()
    assert revision(cluster, "c1").state is RevisionState.CONVERGED
    assert revision(cluster, "c1").finished_at == cluster.now


def test_newer_deployment_supersedes_one_in_progress() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, label="c1", source="infra", principal=SOURCE)
    cluster.deploy(("web", a_spec("v2"), settings(2)), label="c2", source="infra", principal=SOURCE)
    assert revision(cluster, "c1").state is RevisionState.SUPERSEDED
    cluster.settle()
    assert revision(cluster, "c2").state is RevisionState.CONVERGED


def test_deployment_is_superseded_if_its_services_are_removed_before_running() -> None:
    cluster = ToyCluster(nodes=0)
    cluster.deploy(WEB, DB, label="a")
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.settle()
    ended = revision(cluster, "a")
    assert (ended.state, ended.message) == (RevisionState.SUPERSEDED, "services of the revision were removed")


def test_change_event_uses_stack_file_keys_and_omits_environment_values() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB)
    container = ContainerSpec(image="v2", env=("PASSWORD=x",), user="www")
    cluster.deploy(("web", TaskSpec(container=container), settings(3)))
    (event,) = [event for event in cluster.view.events_after(0) if event.kind == "service.changed"]
    assert event.message.startswith("deploy.replicas: 2 -> 3, image: v1 -> v2, environment, user: (unset) -> www")


def test_stack_without_services_is_hidden_but_can_still_be_removed() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, DB)
    cluster.deploy(WEB, stack="theirs", source="infra", principal=SOURCE)
    for name in ("shop_web", "theirs_web"):
        cluster.submit(RemoveService(name=name, principal=TEST_USER, override=True))
    cluster.submit(RemoveService(name="shop_db", principal=TEST_USER))
    cluster.until(lambda: not len(cluster.view.services))
    assert [stack.name for stack in shown_stacks(cluster.view)] == ["theirs"]
    assert isinstance(cluster.submit(RemoveStack(name="shop", principal=TEST_USER)), Applied)


def test_manual_deployments_of_different_stacks_do_not_supersede_each_other() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, label="a", stack="one")
    cluster.deploy(WEB, label="b", stack="two")
    assert revision(cluster, "a").state is RevisionState.ROLLING


def test_deployment_fails_with_the_cause_when_its_rolling_update_pauses() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, label="c1")
    cluster.settle()
    cluster.deploy(("web", a_spec(BAD), settings(2)), label="c2")
    cluster.until(lambda: revision(cluster, "c2").state is RevisionState.FAILED)
    assert "no such image" in revision(cluster, "c2").message


def test_rollback_of_an_earlier_deployment_does_not_affect_the_next_one() -> None:
    """The next revision starts no rollout, so the latest stored rollout is still the one that was rolled back."""
    cluster = ToyCluster()
    rolling = settings(2, update=UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_ns=0))
    for label, image, wanted in (
        ("c1", "v1", rolling),
        ("c2", CRASHING, rolling),
        ("c3", "v1", msgspec.structs.replace(rolling, drain_start_first=True)),
    ):
        cluster.deploy(("web", a_spec(image), wanted), label=label)
        cluster.settle()
    assert revision(cluster, "c2").state is RevisionState.ROLLED_BACK
    assert revision(cluster, "c3").state is RevisionState.CONVERGED


def test_deployment_stays_in_progress_during_a_rollback_with_a_failed_replica() -> None:
    cluster = ToyCluster()
    rollback = UpdateConfig(max_failure_ratio=1.0, monitor_ns=Duration(5 * SECOND))
    rolling = settings(2, update=UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_ns=0), rollback=rollback)
    cluster.deploy(("web", a_spec("v1", restart=once()), rolling), label="c1")
    cluster.settle()
    cluster.broken.add("v1")
    cluster.deploy(("web", a_spec(CRASHING, restart=once()), rolling), label="c2")
    cluster.until(lambda: "rollout.rollback_started" in cluster.event_kinds())
    cluster.until(lambda: cluster.health().health == "failed")
    assert revision(cluster, "c2").state is RevisionState.ROLLING
    cluster.until(lambda: "rollout.rollback_completed" in cluster.event_kinds())
    assert revision(cluster, "c2").state is RevisionState.ROLLED_BACK


def test_git_sync_does_not_retry_a_rolled_back_commit() -> None:
    cluster = ToyCluster()
    cluster.submit(PutSource(source=Source(name="infra", kind=SourceKind.GIT, location="x"), principal=TEST_USER))
    rolling = settings(2, update=UpdateConfig(failure_action=FailureAction.ROLLBACK, monitor_ns=0))
    cluster.deploy(("web", a_spec("v1"), rolling), label="c1", source="infra", principal=SOURCE)
    cluster.settle()
    bad = ("web", a_spec(CRASHING), rolling)
    cluster.deploy(bad, label="c2", source="infra", principal=SOURCE)
    cluster.until(lambda: revision(cluster, "c2").state is RevisionState.ROLLED_BACK)
    assert "can't be started" in revision(cluster, "c2").message
    before = cluster.entries
    again = cluster.deploy(
        bad,
        label="c2",
        source="infra",
        principal=SOURCE,
    )
    assert isinstance(again, Applied)
    assert not again.changed
    assert cluster.entries <= before + 1  # at most the staged content
    by_hand = cluster.deploy(bad, label="c2", source="infra", principal=TEST_USER)
    assert isinstance(by_hand, Applied)
    assert by_hand.changed


def test_first_deployment_with_a_task_that_cannot_run_is_marked_as_failed() -> None:
    cluster = ToyCluster()
    cluster.deploy(("web", a_spec(BAD, restart=once()), settings(1)), label="c1")
    cluster.until(lambda: revision(cluster, "c1").state is RevisionState.FAILED)
    assert cluster.health().health == "failed"


def test_unreferenced_specs_and_blobs_are_garbage_collected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 0)
    cluster = ToyCluster()
    ref = FileRef(source="conf", target="/conf", digest=blob_digest(b"hello"))
    container = ContainerSpec(image="v1", configs=(ref,))
    cluster.submit(StageContent(blobs=(Blob(digest=ref.digest, data=b"hello"),)))
    cluster.deploy(("web", msgspec.structs.replace(a_spec(), container=container), settings(1)))
    cluster.settle()
    for image in ("v2", "v3"):
        cluster.now = type(cluster.now)(cluster.now + 11 * MINUTE)
        cluster.deploy(("web", a_spec(image), settings(1)))
        cluster.settle()
    assert ref.digest in cluster.view.blobs  # a task in the history still references it
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: len(cluster.view.services) == 0)
    cluster.now = type(cluster.now)(cluster.now + 11 * MINUTE)
    cluster.new_leader()
    assert len(cluster.view.specs) == 0
    assert len(cluster.view.blobs) == 0


def test_specs_of_a_removed_stack_are_garbage_collected_when_its_deployments_expire(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 0)
    cluster = ToyCluster()
    cluster.run()
    cluster.settle()
    assert len(cluster.view.specs) == 1
    cluster.submit(RemoveStack(name="shop", principal=TEST_USER))
    cluster.until(lambda: not cluster.view.services)
    assert len(cluster.view.specs) == 0


def test_two_previous_specs_are_kept_for_rollback_regardless_of_age(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(manifest_retention, "REVISIONS_KEPT_WHOLE", 0)
    monkeypatch.setattr(manifest_retention, "RELEASES_KEPT", 0)
    cluster = ToyCluster()
    for image in ("v0", "v1", "v2", "v3"):
        cluster.run(a_spec(image))
        cluster.settle()
        cluster.round(after_ns=20 * MINUTE)
    for _ in range(DEFAULT_HISTORY):  # push the tasks of earlier specs out of the history
        cluster.report(cluster.running()[0], TaskState.FAILED, error="killed")
        cluster.settle()
    cluster.deploy(("web", a_spec("gone"), settings()), stack="other")
    cluster.submit(RemoveStack(name="other", principal=TEST_USER))
    cluster.rounds(20, after_ns=MINUTE)
    kept = {row.spec.container.image for row in cluster.view.specs.values()}
    assert kept == {"v1", "v2", "v3"}


def test_uploaded_data_that_is_never_deployed_is_garbage_collected() -> None:
    cluster = ToyCluster()
    spec = a_spec("never")
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    cluster.rounds(12, after_ns=MINUTE)
    assert len(cluster.view.specs) == 0


def test_data_recently_uploaded_for_a_deployment_is_not_garbage_collected() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB)
    cluster.settle()
    cluster.deploy(WEB, DB)
    spec = a_spec("next")
    cluster.submit(StageContent(specs=(SpecRow(digest=spec_digest(spec), spec=spec),)))
    cluster.settle()  # finishing a revision that changed a stack triggers garbage collection
    assert spec_digest(spec) in cluster.view.specs


def test_deployment_history_drops_the_oldest_records_but_keeps_those_in_use() -> None:
    cluster = ToyCluster()
    cluster.deploy(DB, stack="old", label="kept")
    for number in range(REVISIONS_KEPT + 20):
        cluster.deploy(("web", a_spec(), settings(number % 2)), label=f"c{number}")
        cluster.settle()
    labels = {row.label for row in cluster.view.revisions.values()}
    assert len(labels) == REVISIONS_KEPT
    assert {"kept", "c119"} <= labels
    assert not {f"c{number}" for number in range(20)} & labels


def test_deploy_and_task_restart_emit_one_event_each() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB)
    cluster.settle()
    cluster.report(cluster.running()[0], TaskState.FAILED, error="killed")
    cluster.settle()
    kinds = cluster.event_kinds()
    for kind in ("stack.created", "service.created", "revision.converged", "task.failed", "task.restarted"):
        assert kinds.count(kind) == 1, kind
    event = next(event for event in cluster.view.events_after(0) if event.kind == "task.failed")
    assert (event.subject, event.message, event.stack) == ("shop_web.1", "killed", "shop")


def test_deployment_fails_while_a_service_broken_by_an_earlier_one_stays_broken() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, DB, label="c1")
    cluster.settle()
    broken = ("web", a_spec(BAD), settings(2))
    cluster.deploy(broken, DB, label="c2")
    cluster.until(lambda: revision(cluster, "c2").state is RevisionState.FAILED)
    cluster.deploy(broken, ("db", a_spec("v2"), settings(1)), label="c3")
    assert revision(cluster, "c3").state is RevisionState.ROLLING
    cluster.until(lambda: revision(cluster, "c3").state is not RevisionState.ROLLING)
    assert revision(cluster, "c3").state is RevisionState.FAILED


def test_deployment_is_not_superseded_by_one_that_changes_other_services() -> None:
    cluster = ToyCluster(nodes=0)
    cluster.deploy(WEB, label="c1", source="infra", principal=SOURCE)
    cluster.deploy(WEB, DB, label="c2", source="infra", principal=SOURCE)
    assert revision(cluster, "c1").state is RevisionState.ROLLING
    cluster.join(1)
    cluster.settle()
    assert [revision(cluster, label).state for label in ("c1", "c2")] == [RevisionState.CONVERGED] * 2


def test_concurrent_deploys_of_one_service_supersede_the_first_and_converge_the_second() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, label="before")
    cluster.settle()
    cluster.deploy(("web", a_spec("v2"), settings(2)), label="ann")
    cluster.deploy(("web", a_spec("v3"), settings(2)), label="ben")
    cluster.settle()
    ended = revision(cluster, "ann")
    assert (ended.state, ended.message) == (RevisionState.SUPERSEDED, "superseded by ben")
    assert revision(cluster, "ben").state is RevisionState.CONVERGED


def test_deployment_is_superseded_if_its_service_is_changed_manually_before_running() -> None:
    cluster = ToyCluster()
    cluster.deploy(WEB, label="c1", source="infra", principal=SOURCE)
    cluster.settle()
    cluster.deploy(("web", a_spec("v2"), settings(2)), label="c2", source="infra", principal=SOURCE)
    version = a_spec("v3")
    stage = StageContent(specs=(SpecRow(digest=spec_digest(version), spec=version),))
    by_hand = SetSpec(name="shop_web", spec=spec_digest(version), settings=settings(2), principal=TEST_USER, override=True)
    assert isinstance(cluster.submit(stage, by_hand), Applied)
    cluster.settle()
    ended = revision(cluster, "c2")
    assert (ended.state, ended.message) == (RevisionState.SUPERSEDED, "services of the revision were changed manually")
