"""Snapshots before updates, rollbacks with data and rehearsals, as a user of the simulated cluster sees them."""

import json
import re

import pytest

from stackd.api.control.restores import REHEARSAL, REHEARSE, RehearsalRequest, RehearseRequest
from stackd.api.rpc.method import Caller
from stackd.base.errors import Refused
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from tests.explore.operations import commit
from tests.explore.restores_support import User
from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES, Build


@pytest.fixture
def user():
    with simulation(SHAPES["migrated"], seed=1) as (run, advance):
        yield User(run, advance)
        assert run.violations == {}


def test_a_revert_keeps_the_data_and_names_the_command_that_restores_it_despite_new_leaders(user):
    assert "--with-data" in user.play("break-data").output
    assert user.migrations() == [1, 2]
    assert "--with-data" in user.stackd("why app", None)
    assert "Later writes are kept only in app_data.before-" in user.stackd("rollback --with-data --dry-run")
    assert user.play("undo-failing-over").exit_code == 0
    assert user.migrations() == [1]
    assert "--with-data" not in user.stackd("why app", None)


def test_an_undone_migration_runs_again_when_its_release_returns(user):
    user.play("release-failing-over undo")
    assert user.migrations() == [1]
    user.advance(commit(user.run, user.run.release))
    user.wait(30)
    assert user.migrations() == [1], "a commit that leaves the stack alone doesn't end the hold"
    (retry,) = re.findall(r"`stackd (sync \S+ --stack app --retry)`", user.stackd("why app", None))
    user.stackd(retry, None)
    assert user.migrations() == [1, 2]


@pytest.mark.parametrize("release", ["release-failing-over", "break-data"])
def test_one_stack_gets_its_data_back_after_a_commit_that_left_it_alone(user, release):
    user.play(release)
    user.advance(commit(user.run, user.run.release))
    user.wait(30)
    (volume,) = json.loads(user.stackd("rollback app --with-data --dry-run -o json"))["volumes"]
    user.world.permitted.append(user.world.target.stored[volume["snapshot"]].rows.__eq__)
    user.stackd("rollback app --with-data --yes")
    user.wait(30)
    assert user.migrations() == [1]
    assert "--with-data" not in user.stackd("why app", None)
    assert re.search(r"(?ms)^\d+ \(waiting\).*`stackd sync \S+ --stack app --retry`", user.stackd("history app"))


def test_a_rollback_to_an_undone_release_saves_the_data_and_migrates_it_again(user):
    (undone,) = (commit for commit, release in user.run.commits.items() if release.build.number == 1)
    user.play("undo break-data")  # a rollback to the newest commit would be an ordinary deployment
    snapshots = len(user.world.target.stored)
    user.stackd(f"rollback {undone} --yes")
    assert (user.migrations(), len(user.world.target.stored)) == ([2, 1], snapshots + 1)
    user.stackd("rollback --yes")
    user.stackd(f"rollback {undone} --yes")
    assert sum(one.role == "migrate" and one.build.number == 1 for one in user.world.processes()) == 2


def test_a_rollback_to_an_undone_release_runs_no_migration_after_a_newer_release(user):
    (undone,) = (commit for commit, release in user.run.commits.items() if release.build.number == 1)
    user.play("undo good")
    user.stackd(f"rollback {undone} --yes")
    assert user.migrations() == [2]


def test_a_migration_with_the_commit_id_is_not_repeated_on_the_data_that_was_restored_for_it(user):
    def deploy(number):
        files = user.files(Build(number))
        stack = json.loads(files["app/stack.yaml"])
        stack["services"]["migrate"]["environment"] = {"COMMIT": "${STACKD_COMMIT}"}
        user.world.push(files | {"app/stack.yaml": json.dumps(stack)})
        user.stackd("sync --wait")

    user.run.keep_checks(())  # they know only the run's own commits
    deploy(7)
    deploy(8)
    user.stackd("rollback app --with-data --yes")
    user.stackd("rollback app --yes")
    deploy(7)
    assert user.migrations() == [1, 7]


def test_a_failed_backup_keeps_the_old_release_and_a_skipped_one_cannot_be_rolled_back_to(user):
    user.world.branches["next"] = user.files(Build(7))
    assert "waits for a snapshot of app_data" in user.stackd("plan --source production --ref next")
    failed = user.play("cut-target good")
    assert (failed.exit_code, user.migrations()) == (5, [1])
    assert "stackd backup skip app" in failed.output
    assert "service that it depends on" not in failed.output + user.stackd("status", None)
    assert [one.build.number for one in user.run.serving()] == [1]
    user.play("skip-backup")
    user.wait(20)
    assert user.migrations() == [1, 2]
    assert "was not taken" in user.stackd("rollback --with-data --yes", None)


def test_a_rollback_of_a_later_commit_does_not_return_to_the_snapshot_of_an_earlier_failure(user):
    user.play("break-data")
    user.advance(commit(user.run, user.run.release._replace(build=Build(1), worker=Build())))
    user.wait(20)
    assert "no update since" in user.stackd("rollback --with-data --yes", 3)


def test_a_stopped_stack_gets_its_data_back_and_stays_stopped(user):
    user.stackd("stack stop app")
    user.advance(user.run.perform(Step("undo")))
    user.wait(15)
    assert (user.run.commands[-1].exit_code, user.run.serving()) == (0, [])
    user.stackd("stack start app")
    assert user.migrations() == []


def test_a_failed_download_stops_nothing(user):
    before = user.run.serving()
    assert "has changed nothing" in user.play("cut-target undo").output
    assert user.run.serving() == before


def test_retention_keeps_the_last_three_snapshots_and_the_one_before_the_first_failure(user):
    user.play("break-data " * 5 + "back-up")
    kept = [one.rows for one in user.world.target.stored.values() if "before-update" in one.snapshot.tags]
    assert [-min(rows) for rows in kept] == [1, 3, 4, 5]


def test_a_rehearsal_of_a_branch_fails_without_a_problem_a_revision_or_output_for_deployers(user):
    history, problems = user.advance(user.run.history("")), user.problems()
    user.advance(user.run.perform(Step("rehearse-bad")))
    while (command := user.run.commands[-1]).exit_code is None:
        assert user.problems() == problems
        user.wait(1)
    assert command.exit_code == 5
    assert "migrate failed (exit 1)" in command.output
    assert user.advance(user.run.history("")) == history
    deployer = Caller(principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ci"), role=UserRole.DEPLOYER)
    assert user.advance(user.world.call(REHEARSAL, RehearsalRequest(name="app"))).output
    assert not user.advance(user.world._handlers[REHEARSAL](RehearsalRequest(name="app"), deployer)).output
    with pytest.raises(Refused, match="only admins"):
        user.advance(user.world._handlers[REHEARSE](RehearseRequest(name="app", ref="bad"), deployer))


def test_a_copy_cannot_be_opened_or_backed_up_and_is_removed_however_it_ends(user):
    copy = json.loads(user.stackd("rehearse app --detach -o json"))["copy"]
    user.wait(4)
    for line in (
        f"service update {copy}_web --publish-add 80:80 --detach",
        f"service update app_client --override --network-add {copy}_default --detach",
        f"volume backup {copy}_app_data",
    ):
        assert "rehearsal.isolated" in user.stackd(line, 3)
    assert "rehearsal.busy" in user.stackd("rehearse app", 3)
    user.stackd("rehearse app --stop")
    assert "still running after 5" in user.stackd("rehearse app --time-limit 5s", 5)
    assert "change of leader" in user.play("rehearse-failing-over").output


def test_a_scheduled_drill_is_shown_and_is_a_problem_if_it_cannot_run(user):
    user.world.push(user.files(rehearse={"schedule": "* * * * *", "services": ["web"], "check": "migrate"}))
    user.stackd("sync --wait")
    user.wait(100)
    user.stackd("rehearse app --last")
    assert "no service" in user.stackd("rehearse app --service typo", 1)
    assert "app: restored and started" in user.stackd("status")
    assert user.migrations() == [1]
    user.world.target.is_reachable = False
    user.wait(90)
    assert "the restore drill of app could not run" in [one["what"] for one in user.problems()]
