"""Scenarios that once violated a guarantee. Trace one with `python -m tests.explore SCENARIO`."""

import pytest

from tests.explore.search import replay

SCENARIOS = {
    "stop-first bad-service": "a new service that always crashes fails its deployment",
    "stop-first sick sick": "a second bad release stops no second replica",
    "stop-first crash crash service-rollback": "a rollback skips the release that failed before",
    "start-first crash drain-each": "drains don't spread a paused release",
    "auto-rollback drain-each drain-each drain-each": "drains don't use up max_attempts",
    "one-per-node drain good": "a replica without a node doesn't block a release",
    "scheduled unplaceable good": "a run without a node doesn't block its correction",
    "approval rollback git-revert": "the git revert after a rollback runs no migration",
    "pipeline good +good": "a second commit waits for the running migration",
    "pipeline wrong service-rollback": "a reverted release is no target for a rollback",
    "start-first new-port +rollback": "each task gets requests on the port of its own version",
    "start-first kill-task +unpullable": "a replica that was restarting doesn't stay on a failed release",
    "usual.defaults.volume.docker kill-task +unplaceable": "a restart goes on although the release has no node",
    "usual.defaults.volume wrong-port stop": "a service whose change waits for a port starts again, on the port that worked",
    "stop-first sick +kill-task": "a crash during a bad release costs no second replica",
    "one-per-node sick +drain-each": "a replica whose node returns doesn't stay on a failed release",
    "pipeline scale-up +late-image": "a sync doesn't report that the next commit waits for its image",
    "pipeline stop good start": "a commit for a stopped stack runs its migration only at the start",
    "canary good +stop start": "a stop doesn't strand a canary",
    "data stop start": "a stopped database keeps its data",
    "pipeline wrong": "a failed smoke test reverts the release",
    "pipeline good 9+rollback": "a user's rollback is not reported as an automatic revert",
    "pipeline crash +bad-service": "a sync reports its own commit, and not the revert of the next",
    "pipeline late-image +git-revert": "a commit that is reverted while it waits for its image never runs",
    "approval late-image good approve-older": "a late image fails no migration, and its commit can be chosen",
    "moved-data restore-cluster choose back-up": "a restored cluster doesn't revive the copy from before a move",
    "data rebuild release back-up": "a rebuilt cluster neither starts empty unasked, nor expires the lost cluster's backup",
    "docker good +lose-node": "the wait for a lost node doesn't fail a good release",
    "web.compose.no-check.single.at-once.delay.continue.revert.reserve.apply late-crash +lose-node": "silence is no proof",
    "docker late-crash late-crash": "early health checks let no release spread before it is proven",
    "data stop-daemon good return-node": "a release waits for a database that runs without its daemon",
    "declared rebuild-failing-over back-up rebuild-from-git": "a rebuild survives new leaders, and can be repeated",
    "declared cut-target rebuild-from-git": "an unreachable target never counts as an empty one",
    "migrated undo +break-data": "a revert doesn't return to a release whose data was rolled back",
    "data lose-disk restore back-up reset-disk": "a database starts on no empty or reset disk",
    "web.docker.start-first late-crash": "a health check doesn't let start-first stop a replica before the proof",
    "web.no-check crash": "without a health check, a crash within the monitor period costs one replica",
    "web.delay.rollback slow-crash": "an update doesn't continue while its new replicas crash",
    "web outage 11+scale-up": "a service that has crashed many times converges soon after it recovers",
    "web.revert.apply crash good git-revert": "the retry of a bad file doesn't revert past the hotfix",
    "web long-history rollback": "many bad releases don't erase the one that worked",
    "web crash stack-rollback": "the rollback of a stack doesn't count as the success of its commit",
    "web.revert long-history": "a commit whose release was evicted doesn't get the result of an older one",
    "pipeline good +relabel": "a label change waits for the running migration",
    "group sick +kill-task": "a member that restarts during a bad release doesn't get it",
    "group kill-task +back-up-members": "a backup waits for a member that restarts after one crash",
    "group good +move-member": "a move that is refused at its stop leaves the volume unlocked",
    "members lose-node good replace-member": "a release waits for a lost member until the hint has replaced it",
    "web.volume stop crash start": "a start lets an untried release open one volume",
    "web.volume sick stop start": "a stop and a start don't spread a paused release",
    "web.rollback.apply crash git-revert": "applying the old file after an automatic rollback ends the failed release",
    "web.docker.at-once.monitor.rollback slow-crash +add-service": "a later crash doesn't reopen an overtaken commit",
    "web.no-check.at-once.volume.route relabel": "requests wait during a release although one replica has no node",
    "web.volume lose-node scale-down": "scaling down removes the replica whose data is away",
    "usual lose-node +return-node": "after a reboot, a task gets requests only once it listens",
    "moved-data restore-cluster stop": "a stop reaches a task that the restored cluster doesn't know",
}


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_a_scenario_keeps_the_guarantees(scenario):
    assert replay(scenario) == {}, SCENARIOS[scenario]
