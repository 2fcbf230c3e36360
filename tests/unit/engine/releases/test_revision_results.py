"""Tests of the result of a revision, which covers all services of its stacks, and of the rollback target that follows."""

from __future__ import annotations

import asyncio

import msgspec

from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ForceUpdate, PauseService, RemoveService, ReportTasks, ScaleService, UpdateNode
from stackd.engine.outcome.revisions import last_good_revision, latest_revision
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Availability
from stackd.spec.stack import FailureAction, RestartPolicy, ServiceMode, UpdateConfig
from tests.support.builders.commits import FaultyNode
from tests.support.builders.dependencies import JOB, STARTED, after
from tests.support.builders.engine import BAD, ENDING, FLAPPING, TEST_USER, ToyCluster, a_spec, on, once, settings
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app
from tests.unit.engine.releases.revert_support import a_cluster_with_source, commit, results
from tests.unit.engine.releases.revision_results_support import release, states
from tests.unit.engine.sources.moved_sources_support import INFRA


def test_commit_that_follows_a_failed_migration_also_fails_and_is_not_a_rollback_target():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    release(cluster, "two", "v2", migration=FLAPPING)
    release(cluster, "unrelated", "v2", migration=FLAPPING, proxy="p2")
    unrelated = latest_revision(cluster.view, "infra")
    release(cluster, "three", "v3", migration=FLAPPING, proxy="p2")
    assert states(cluster) == ["converged", "failed", "failed", "failed"]
    assert [one.task for one in unrelated.evidence] == ["shop_migrate.1"]
    assert last_good_revision(cluster.view, "infra").label == "one"


def test_commit_that_changes_nothing_succeeds_or_fails_according_to_the_current_state_of_its_services():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    release(cluster, "readme", "v1")
    release(cluster, "two", "v2", migration=FLAPPING)
    release(cluster, "readme again", "v2", migration=FLAPPING)
    assert states(cluster) == ["converged", "converged", "failed", "failed"]


def test_rollback_to_a_commit_whose_migration_never_completed_still_waits_for_that_migration():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    release(cluster, "two", "v2", migration=FLAPPING)
    release(cluster, "three", "v3", migration=FLAPPING)
    release(cluster, "two", "v2", migration=FLAPPING, back_from="three")
    assert cluster.images() == ["v1"]
    assert states(cluster)[-1] == "failed"


def test_rollback_converges_although_a_failed_job_remains():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    release(cluster, "two", "v2", migration=FLAPPING)
    release(cluster, "one", "v1", back_from="two")
    assert states(cluster) == ["converged", "failed", "converged"]


def test_commit_is_superseded_if_any_of_its_services_is_replaced_before_running():
    cluster = a_cluster_with_source()
    commit(cluster, "first", "v1", "v1")
    cluster.round()
    commit(cluster, "second", "v1", "v2")
    cluster.settle()
    assert states(cluster) == ["superseded", "converged"]


def test_commit_does_not_converge_while_a_service_from_an_earlier_commit_is_crash_looping():
    cluster = a_cluster_with_source()
    looping = ("worker", a_spec(FLAPPING), settings(update=UpdateConfig(monitor_ns=SECOND)))
    for version in ("v1", "v2"):
        cluster.deploy(("web", a_spec(version), settings()), looping, source="infra", label=version)
        cluster.rounds(30)
    assert cluster.images() == ["v2"]
    assert "converged" not in states(cluster)


def test_manual_deployment_that_was_scaled_or_partly_removed_before_running_is_superseded():
    for change in (
        ScaleService(name="shop_worker", replicas=0, principal=TEST_USER),
        RemoveService(name="shop_worker", principal=TEST_USER),
    ):
        cluster = ToyCluster()
        cluster.deploy(("web", a_spec(), settings()), ("worker", a_spec(FLAPPING), settings()))
        cluster.submit(change)
        cluster.rounds(10)
        assert states(cluster) == ["superseded"]


def test_commit_with_a_new_service_that_cannot_start_fails_and_converges_once_it_can():
    cluster = ToyCluster()
    cluster.broken.add("v1")
    cluster.run(source="infra")
    cluster.until(lambda: states(cluster) == ["failed"])
    cluster.broken.clear()
    cluster.settle()
    assert states(cluster) == ["converged"]


def test_deployment_fails_if_a_service_that_waited_for_its_dependency_matches_no_node():
    cluster = ToyCluster()
    cluster.deploy(("db", a_spec(), settings()), ("web", a_spec(placement=on("node.labels.disk == ssd")), after("db", STARTED)))
    assert states(cluster) == ["rolling"]
    cluster.until(lambda: bool(cluster.tasks("shop_web")))
    assert states(cluster) == ["failed"]


def test_deployment_of_a_job_that_no_node_matches_fails_and_converges_once_one_does():
    cluster = ToyCluster()
    cluster.deploy(("migrate", a_spec(ENDING, placement=on("node.labels.disk == ssd")), JOB))
    assert states(cluster) == ["failed"]
    cluster.join(9, labels={"disk": "ssd"})
    cluster.settle()
    assert states(cluster) == ["converged"]


def test_commit_fails_at_once_if_an_unchanged_service_is_stuck_in_its_update():
    cluster = ToyCluster()
    nowhere = a_spec("v2", placement=on("node.labels.disk == ssd"))
    for label, web, replicas in (("one", a_spec("v1"), 1), ("two", nowhere, 1), ("three", nowhere, 2)):
        cluster.deploy(("web", web, settings()), ("worker", a_spec(), settings(replicas)), source="infra", label=label)
        cluster.rounds(25)
    assert states(cluster) == ["converged", "failed", "failed"]
    cluster.deploy(("web", nowhere, settings()), ("worker", a_spec(), settings(1)), source="infra", label="four")
    cluster.rounds(25)
    assert states(cluster)[-1] == "failed"


def test_task_that_was_rejected_on_a_node_that_is_now_drained_does_not_fail_the_deployment():
    cluster = ToyCluster(nodes=2)
    cluster.run(a_spec(restart=RestartPolicy(delay_ns=60 * SECOND)), settings(mode=ServiceMode.GLOBAL))
    rejected, failing = cluster.live()
    status = msgspec.structs.replace(cluster.view.status_of(rejected.id), state=TaskState.REJECTED, error="no such image")
    drain = UpdateNode(id=rejected.node_id, availability=Availability.DRAIN, principal=TEST_USER)
    cluster.submit(ReportTasks(node_id=rejected.node_id, statuses=(status,)), drain)
    cluster.report(failing, TaskState.FAILED, error="exit 1", exit_code=1)
    assert (cluster.health().health, states(cluster)) == ("degraded", ["rolling"])


def test_deployment_in_progress_is_judged_again_when_its_definitions_expire(monkeypatch):
    monkeypatch.setattr("stackd.engine.slots.releases.manifest_retention.REVISIONS_KEPT_WHOLE", 2)
    cluster = ToyCluster()
    cluster.run(a_spec("v1"), label="one")
    cluster.now += SECOND
    deployments = [cluster.deployment(("web", a_spec(image), settings()), label=image) for image in ("v2", "v1")]
    cluster.submit(*deployments)
    assert results(cluster)[0][:2] == ("one", "superseded")


def test_superseded_commit_does_not_converge_once_its_definitions_have_expired():
    cluster = ToyCluster()
    cluster.deploy(("web", a_spec("v1"), settings()), ("worker", a_spec(), settings()), source="infra", label="one")
    cluster.settle()
    cluster.deploy(("web", a_spec("v2"), settings()), ("worker", a_spec(), settings()), source="infra", label="two")
    cluster.submit(RemoveService(name="shop_worker", principal=TEST_USER, override=True))
    cluster.settle()
    assert states(cluster) == ["converged", "superseded"]
    cluster.put(msgspec.structs.replace(latest_revision(cluster.view, "infra"), manifests=()))
    cluster.new_leader()
    assert states(cluster) == ["converged", "superseded"]


def test_failed_commit_converges_when_a_forced_update_repairs_it():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    cluster.broken.add(ENDING)
    release(cluster, "two", "v2")
    assert states(cluster) == ["converged", "failed"]
    cluster.broken.clear()
    cluster.submit(ForceUpdate(name="shop_migrate", principal=TEST_USER))
    cluster.settle()
    assert states(cluster) == ["converged", "converged"]


def test_failed_commit_names_a_rolled_back_service_as_soon_as_the_service_that_failed_first_resumes():
    cluster = ToyCluster()
    careful = settings(update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.ROLLBACK))
    for label, image in (("one", "v1"), ("two", BAD)):
        cluster.deploy(("web", a_spec(image), settings(3)), ("worker", a_spec(image), careful), source="infra", label=label)
        cluster.rounds(40)
    assert states(cluster) == ["converged", "failed"]
    cluster.submit(PauseService(name="shop_web", principal=TEST_USER, resume=True))
    assert states(cluster) == ["converged", "rolled_back"]
    assert latest_revision(cluster.view, "infra").message.startswith("shop_worker: rollback completed")


def test_commit_during_an_update_that_is_rolled_back_is_rolled_back_too():
    cluster = ToyCluster()
    careful = settings(update=UpdateConfig(monitor_ns=SECOND, failure_action=FailureAction.ROLLBACK))
    for label, web, proxy, rounds in (("one", "v1", "p1", 20), ("two", BAD, "p1", 1), ("three", BAD, "p2", 20)):
        cluster.deploy(("web", a_spec(web), careful), ("proxy", a_spec(proxy), settings()), source="infra", label=label)
        cluster.rounds(rounds)
    assert states(cluster) == ["converged", "rolled_back", "rolled_back"]


def test_bad_commit_is_reverted_automatically_even_if_another_commit_followed_it_at_once():
    cluster = a_cluster_with_source()
    commit(cluster, "good", "v1", "v1")
    cluster.settle()
    commit(cluster, "bad", "v1", BAD)
    cluster.round()
    commit(cluster, "unrelated", "v2", BAD)
    cluster.rounds(40)
    assert results(cluster)[-1] == ("good", "converged", "unrelated")


def test_commit_is_not_reverted_for_a_service_failure_that_it_did_not_cause():
    cluster = a_cluster_with_source()
    cache = ("cache", a_spec(restart=once()), settings())
    cluster.deploy(("web", a_spec("v1"), settings()), cache, source="infra", principal=INFRA, label="one")
    cluster.settle()
    cluster.report(cluster.running("shop_cache")[0], TaskState.FAILED, error="killed")
    cluster.deploy(("web", a_spec("v2"), settings()), cache, source="infra", principal=INFRA, label="two")
    cluster.rounds(30)
    assert (states(cluster), cluster.images()) == (["converged", "failed"], ["v2"])
    assert "revision.stays" in cluster.event_kinds()


def test_failure_after_a_rollback_does_not_return_to_the_commit_that_was_rolled_back():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    release(cluster, "unwanted", "v2")
    release(cluster, "one", "v1", back_from="unwanted")
    release(cluster, "three", "v3", migration=FLAPPING)
    assert last_good_revision(cluster.view, "infra").label == "one"


def test_commit_is_a_rollback_target_if_the_failed_migration_is_known_to_have_run_since():
    cluster = ToyCluster()
    release(cluster, "one", "v1")
    cluster.broken.add(ENDING)
    release(cluster, "two", "v2")
    release(cluster, "unrelated", "v2", proxy="p2")
    cluster.broken.clear()
    cluster.submit(ForceUpdate(name="shop_migrate", principal=TEST_USER))
    cluster.settle()
    release(cluster, "three", "v3", proxy="p3")
    assert last_good_revision(cluster.view, "infra").label == "unrelated"


def test_commit_and_release_are_judged_without_the_stacks_of_others():
    async def story(manager):
        source = await PlannedSource(manager).add()
        for shop, blog in (("app:1", "app:1"), ("app:2", "bad"), ("app:3", "bad")):
            source.commit({"shop.yaml": app(shop), "blog.yaml": app(blog, "deploy: {update_config: {failure_action: pause}}")})
            await source.sync()
            await asyncio.sleep(60)
        assert states(manager) == ["converged", "failed", "converged"]
        assert [one.state for one in manager.view.stored_releases("shop")] == ["converged"] * 3
        assert [one.state for one in manager.view.stored_releases("blog")] == ["converged", "failed"]

    play(story, FaultyNode())
