"""Undoing drift and restoring the cluster don't ask for an earlier image, so they don't start one on later data."""

import json
import re
from contextlib import contextmanager
from dataclasses import replace

import pytest

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from tests.explore.operations import commit
from tests.explore.run import Step
from tests.explore.search import replay, simulation
from tests.explore.shapes import ANONYMOUS, DATABASE, FOLDER, NESTED, SHAPES, SOURCE, STACK, WEB, Build
from tests.explore.terminal import enter

LATER_DATA = "volume.later_data"
SUPERSEDED = 7
MOUNTS = [DATABASE, FOLDER, ANONYMOUS]


class Story:
    def __init__(self, run, advance):
        self.run = run
        self.advance = advance

    def step(self, name):
        self.advance(self.run.perform(Step(name)))
        self.advance(self.run.wait(30))

    def enter(self, line):
        command = self.advance(enter(self.run, line))
        self.advance(self.run.wait(30))
        return command

    def running(self):
        return [process.build.number for process in self.run.running("web")]

    def started(self):
        return [process.build.number for process in self.run.world.processes() if process.role == "web"]

    def problems(self):
        status = self.advance(self.run.world.call(STATUS, Empty()))
        return [problem for problem in status.problems if problem.code == LATER_DATA]

    def take_way_back(self):
        (problem,) = self.problems()
        command = self.enter(re.findall("`stackd (.*?)`", problem.next)[-1] + " --yes" * ("rollback" in problem.next))
        assert command.exit_code == 0, command.output


@contextmanager
def story_of(name, **fields):
    shape = replace(SHAPES[name], triples=(*SHAPES[name].triples, "update-good"), **fields)
    with simulation(shape, seed=1, checks=()) as (run, advance):
        yield Story(run, advance)


@pytest.mark.parametrize(
    ("mount", "options", "exit_code"),
    [(DATABASE, "", 0), (FOLDER, "--wait", 0), (ANONYMOUS, f"--wait --stack {STACK}", SUPERSEDED)],
)
def test_a_sync_keeps_the_image_that_has_opened_the_data_and_says_so(mount, options, exit_code):
    with story_of("database", data_mount=mount, dialect="compose") as story:
        story.step("update-good")
        command = story.enter(f"sync {SOURCE} {options}")
        assert command.exit_code == exit_code
        assert f"a sync doesn't return {WEB}" in " ".join(command.output.split())
        assert story.started() == [0, 1]
        story.take_way_back()
        assert story.running() == [0]
        assert story.problems() == []


def test_a_plan_shows_the_kept_image_as_a_difference():
    with story_of("database") as story:
        story.step("update-good")
        output = " ".join(story.enter(f"plan --source {SOURCE}").output.split())
        assert "the deployment leaves it as it is" in output
        assert f"a sync doesn't return {WEB}" in output


def test_a_sync_undoes_any_other_change_to_a_database():
    with story_of("database") as story:
        deployed = story.run.world.definitions[WEB]
        story.enter(f"service update {WEB} --env-add LOG=debug --override")
        assert story.run.world.definitions[WEB] != deployed
        assert story.problems() == []
        output = " ".join(story.enter(f"sync {SOURCE} --wait").output.split())
        assert "is undone, but not what it has written to its data (app_data)" in output
        assert story.run.world.definitions[WEB] == deployed


def test_a_sync_ends_a_rollback_by_hand():
    with story_of("database") as story:
        story.step("good")
        story.enter(f"service rollback {WEB} --override")
        story.enter(f"sync {SOURCE} --wait")
        assert story.started() == [0, 1, 0, 1]


def test_a_sync_undoes_an_image_that_has_only_opened_logs():
    with story_of("database", data_mount="/srv/logs:/var/log/nginx") as story:
        story.step("update-good")
        story.enter(f"sync {SOURCE} --wait")
        assert story.running() == [0]


def test_a_commit_that_names_another_image_is_deployed():
    with story_of("database") as story:
        story.step("update-good")
        story.step("good")
        assert story.running() == [2]
        assert story.problems() == []


def test_a_commit_to_another_service_is_deployed_and_keeps_the_image():
    with story_of("database", has_worker=True) as story:
        story.step("update-good")
        story.advance(commit(story.run, story.run.release._replace(worker=Build(5))))
        command = story.enter(f"sync {SOURCE} --wait --commit {story.run.newest_commit}")
        assert command.exit_code == SUPERSEDED, command.output
        assert f"a sync doesn't return {WEB}" in " ".join(command.output.split())
        assert story.started() == [0, 1]
        assert [process.build.number for process in story.run.running("worker")] == [5]


def test_a_failed_commit_to_another_service_is_reverted_and_keeps_the_image():
    with story_of("database", has_worker=True) as story:
        story.step("update-good")
        story.advance(commit(story.run, story.run.release._replace(worker=Build(5, "crash"))))
        story.advance(story.run.wait(90))
        assert story.started() == [0, 1]
        assert [process.build.number for process in story.run.running("worker")] == [0]
        story.enter(f"sync {SOURCE} --wait")
        assert story.started() == [0, 1]


def test_a_commit_that_changes_the_service_but_not_its_image_is_held():
    with story_of("database") as story:
        story.step("update-good")
        story.advance(commit(story.run, story.run.release._replace(has_long_grace=True)))
        command = story.enter(f"sync {SOURCE} --wait")
        assert command.exit_code != 0
        assert "set `image: web:v1-good-8000`" in " ".join(command.output.split())
        assert story.started() == [0, 1]


def test_a_sync_does_not_bring_back_a_removed_service_on_later_data():
    with story_of("database", has_worker=True) as story:
        story.step("update-good")
        assert story.enter(f"service rm {WEB} --override").exit_code == 0
        assert story.enter(f"sync {SOURCE} --wait").exit_code == 0
        assert story.running() == []
        story.take_way_back()
        assert story.running() == [0]


@contextmanager
def restored_after(change, **fields):
    with story_of("restored", **fields) as story:
        change(story)
        story.step("restore-cluster")
        story.advance(story.run.wait(60))
        yield story


def upgrade(story):
    story.step("good")


@pytest.mark.parametrize("mount", MOUNTS)
def test_a_restored_cluster_leaves_the_later_image_running_until_the_earlier_is_asked_for(mount):
    with restored_after(upgrade, data_mount=mount, dialect="compose") as story:
        story.enter(f"restart {WEB} --detach")
        story.step("new-leader")
        assert story.started() == [0, 1]
        assert story.running() == [1]
        story.take_way_back()
        assert story.running() == [0]
        assert story.problems() == []


def test_a_restored_cluster_goes_on_when_the_later_image_is_deployed_again():
    with restored_after(upgrade) as story:
        story.step("redeploy")
        assert story.started() == [0, 1, 1]
        assert story.running() == [1]
        assert story.problems() == []


def test_a_failed_release_after_a_restore_is_not_reverted_to_the_earlier_image():
    with restored_after(upgrade) as story:
        story.step("unpullable")
        story.advance(story.run.wait(60))
        assert story.started() == [0, 1]


def test_the_record_survives_a_stop_and_a_reboot():
    def upgrade_and_stop(story):
        upgrade(story)
        story.enter(f"stop {STACK}")
        node = story.run.world.processes()[-1].node
        for is_powered in (False, True):
            story.advance(story.run.world.set_powered(node, is_powered))

    with restored_after(upgrade_and_stop) as story:
        assert story.started() == [0, 1]
        assert len(story.problems()) == 1


def test_a_restored_cluster_starts_the_same_image_with_its_earlier_settings():
    with restored_after(lambda story: story.enter(f"service update {WEB} --env-add LOG=debug")) as story:
        assert story.started() == [0, 0, 0]
        assert story.running() == [0]
        assert story.problems() == []


@pytest.mark.parametrize(
    ("scenario", "check"),
    [
        ("database-by-hand update-good sync", "stackd.engine.admit.commands.releases.kept_images.later_images"),
        ("restored good restore-cluster", "stackd.engine.admit.commands.volumes.data_reports.learn_last_writers"),
    ],
)
def test_the_search_finds_old_code_on_newer_data_only_without_the_check(scenario, check, monkeypatch):
    assert replay(scenario, checks_invariants=False) == {}
    monkeypatch.setattr(check, lambda *_: [])
    assert any(rule.startswith("7: ") for rule in replay(scenario, checks_invariants=False))


@pytest.mark.parametrize(
    ("old_mount", "image", "is_held"), [(FOLDER, "web", True), (NESTED, "web", True), (FOLDER, "db", False)]
)
def test_a_renamed_stack_waits_while_the_same_program_still_runs_on_its_folder(old_mount, image, is_held):
    with story_of("database", data_mount=old_mount) as story:
        run = story.run
        service = run.world.program(image, Build(1)) | {"volumes": [FOLDER]}
        files = {"store/stack.yaml": json.dumps({"services": {"web": service}}), ".stackd.yaml": "prune_limit: 0"}
        run.world.push(files)
        command = story.enter(f"sync {SOURCE}")
        assert ("would use folder /srv/db while app_web still runs on it" in " ".join(command.output.split())) is is_held
        assert ("store_web" in run.world.definitions) is not is_held
