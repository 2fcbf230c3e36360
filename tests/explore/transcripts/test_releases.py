"""A good release is quiet, a stuck one gets its hint, and a failure is told once."""

import asyncio
import re

import pytest

from stackd.api.control.builders import SOURCE_WAITS
from stackd.api.control.service import STATUS
from tests.explore.transcripts.recording import check_transcript
from tests.explore.transcripts.shop import COMPOSE, TRACEBACK, in_shop

ADVICE = re.compile(r"hint|warning|Traceback|can't")


def release(version, line="sync --wait", compose=COMPOSE):
    async def story(shop):
        await shop.deploy_first(compose)
        return await shop.enter(line.format(shop.commit(version, compose)))

    return in_shop(story)


def test_transcript_of_a_good_release():
    text = release("v2")
    assert not ADVICE.search(text)
    check_transcript("good_release", text)


def test_transcript_of_a_failed_build():
    text = release("typo")
    assert text.count("SyntaxError") == 1
    check_transcript("failed_build", text)


def test_failed_build_with_a_long_line_is_printed_once(monkeypatch):
    monkeypatch.setattr("tests.explore.transcripts.shop._SYNTAX_ERROR", ["SyntaxError: " + "x" * 400])
    assert in_shop(lambda shop: shop.deploy_first(version="typo")).count("SyntaxError") == 1


def test_transcript_of_a_reverted_release():
    check_transcript("reverted_release", release("crash"))


@pytest.mark.parametrize("version", ["typo", "crash"])
def test_why_has_the_remedy_that_an_error_leaves_out(version):
    async def story(shop):
        await shop.deploy_first()
        shop.commit(version)
        return await shop.enter(re.search("more: `stackd (.*)`", await shop.enter("sync --wait"))[1])

    assert "--retry" in in_shop(story)


def test_command_that_missed_a_failed_build_shows_the_end_of_its_log():
    async def story(shop):
        return await shop.deploy_first(version="typo"), await shop.enter("sync --wait"), await shop.enter("why shop")

    assert [text.count("SyntaxError") for text in in_shop(story)] == [1, 1, 1]


@pytest.mark.parametrize(("seconds", "is_stuck"), [(20, False), (1000, True)])
def test_first_deployment_warns_only_if_its_errors_outlast_a_start(seconds, is_stuck):
    async def story(shop):
        shop.warm_up_seconds = seconds
        await shop.add_backup_target()
        return await shop.deploy_first(
            COMPOSE.replace("    image:", '    x-stackd: {backup: {schedule: "0 3 * * *"}}\n    image:')
        )

    text = in_shop(story)
    assert bool(ADVICE.search(text)) == is_stuck, text
    assert ("status 500" in text and TRACEBACK in text) == is_stuck
    assert "[exit code 0]" in text


@pytest.mark.parametrize(("version", "deadline", "seconds"), [("hang", "10m", 30), ("hang", "20s", 10), ("loopback", "10m", 4)])
def test_stuck_release_gets_its_hint_while_the_command_waits(version, deadline, seconds):
    compose = COMPOSE.replace("ready: /", f"update: {{progress_deadline: {deadline}}}")

    async def story(shop):
        await shop.deploy_first(compose)
        shop.commit(version, compose)
        command = await shop.start("sync", "--wait")
        await asyncio.sleep(seconds + 2)  # of which the build takes three
        assert not ADVICE.search(command.output)
        await asyncio.sleep(6)
        assert "shop_web.1 is waiting for its program to listen:" in command.output
        assert "hint:" in command.output

    in_shop(story)


def test_timeout_shows_the_hint_that_was_held_back():
    text = release("hang", "sync --wait --commit {} --timeout 15s")
    assert "hint:" in text.partition("error[cli.wait.timeout]")[0]
    assert "[exit code 4]" in text


def test_announced_watch_ends_with_the_command():
    async def story(shop):
        await shop.deploy_first()
        shop.commit("v2")
        command = await shop.start("sync", "--wait")
        while not (found := re.search(r"shop_web .* watched for (\d+) s", command.output)):
            assert command.exit_code is None
            await asyncio.sleep(0.1)
        announced = shop.now() + int(found[1])
        await asyncio.sleep(20)
        assert command.ended_at == pytest.approx(announced, abs=2)

    in_shop(story)


def test_stopped_service_is_not_called_failed():
    async def story(shop):
        await shop.deploy_first()
        await shop.type("stop shop_worker")
        return await shop.enter(f"sync --wait --commit {shop.commit('v2')}")

    text = in_shop(story)
    assert "shop_worker  stopped by operator" in text
    assert "stackd start shop_worker" in text.partition("hint:")[2]
    assert "[exit code 5]" in text


@pytest.mark.parametrize("line", ["sync --wait", "sync --wait --commit {}"])
def test_the_manager_is_not_asked_for_its_whole_status_during_a_build(line):
    async def story(shop):
        await shop.deploy_first()
        methods = []
        answer = shop.call

        async def call(method, request):
            methods.append(method)
            return await answer(method, request)

        shop.call = call
        text = await shop.enter(line.format(shop.commit("typo")))
        assert text.count("SyntaxError") == text.count("shop | #6 ERROR") == 1
        polls = [index for index, method in enumerate(methods) if method is SOURCE_WAITS]
        assert STATUS not in methods[polls[0] : polls[-1]]

    in_shop(story)
