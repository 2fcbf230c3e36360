"""Undoing drift and restoring the cluster don't ask for an earlier image, so they don't start one on later data."""

import re
from contextlib import contextmanager
from dataclasses import replace

import pytest

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from tests.explore.run import Step
from tests.explore.search import replay, simulation
from tests.explore.shapes import ANONYMOUS, DATABASE, FOLDER, SHAPES, STACK, WEB
from tests.explore.terminal import enter

LATER_DATA = "volume.later_data"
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
def story_of(shape, **fields):
    with simulation(replace(SHAPES[shape], **fields), seed=1, checks=()) as (run, advance):
        yield Story(run, advance)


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
        ("restored good restore-cluster", "stackd.engine.admit.commands.volumes.data_reports.learn_last_writers"),
    ],
)
def test_the_search_finds_old_code_on_newer_data_only_without_the_check(scenario, check, monkeypatch):
    assert replay(scenario, checks_invariants=False) == {}
    monkeypatch.setattr(check, lambda *_: [])
    assert any(rule.startswith("7: ") for rule in replay(scenario, checks_invariants=False))
