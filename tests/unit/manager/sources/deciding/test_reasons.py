"""Each reason why a change waits is listed with its stack, and its choice ends that reason and no other."""

from __future__ import annotations

import asyncio
import re
from contextlib import suppress
from itertools import product
from random import Random

import pytest

from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import RaiseLevel, RecordBuild
from stackd.engine.state.sources.builds import wanted_builds
from stackd.engine.state.values import PushedImage
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.sources.handlers.plans import PlanHandlers
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.reports import MAX_SKIPPED, format_error
from tests.support.builders.gated_source import database, window_setting, with_source
from tests.support.builders.live_manager import ANN, at_once
from tests.support.builders.planned_source import PlannedSource, app
from tests.unit.manager.sources.builds.builds_support import image

pytestmark = pytest.mark.slow

TYPO = app("app:2", "prots: []")
UNSET_VARIABLE = app("app:2", 'environment: {PASSWORD: "${PASSWORD}"}')

UNPUBLISHED = "app:late"

BUILT = "services: {web: {build: ./src}}"

TRIAL_SECONDS = 300

CODES = {
    "error": "spec.key.unknown",
    "hazard": "spec.variable.unset",
    "data": "volume.orphaned",
    "rollback": "source.held",
    "removal": "source.waits.removal",
    "approval": "source.unapproved",
    "window": "source.waits.window",
    "needs": "source.waits.needs",
    "image": "source.waits.image",
    "build": "source.waits.build",
    "promotion": "promotion.waiting",
}
PAIRS = list(product(CODES, repeat=2))
SAMPLE = Random(0).sample(PAIRS, 4)


async def reasons_of(team, stack):
    status = await team.read("status")
    (source,) = (source for source in status["sources"] if source["name"] == "main")
    reasons = [reason for reason in source["reasons"] if reason["stack"] == stack]
    assert [listed["reasons"] for listed in status["stacks"] if listed["name"] == stack] in ([], [reasons])
    return reasons


async def codes_of(team, stack):
    return [reason["code"] for reason in await reasons_of(team, stack)]


async def shown_by(team):
    """Return the documented fields of the source that follow from the reasons of its stacks."""
    (source,) = (await team.read("status"))["sources"]
    return {name: source[name] for name in ("error", "error_code", "standing", "skipped", "held_prune", "held_prune_reason")}


def with_plans_and_consents(team):
    plans = PlanHandlers(team.manager.writer, team.source.planner, at_once, look=None)
    team.calls = RpcRouter(team.handlers | handlers_of(plans), access=Authorizer(lambda: team.manager.view))
    watcher = team.source.watcher()

    def sync_now(_name, insist, approve_prune=False, abandoned=(), **_):
        return watcher.sync_now(SyncOptions(force=insist, approve_prune=approve_prune, abandoned=tuple(abandoned)))

    team.manager.sources.sync_now = sync_now


async def with_staging(team):
    """Make the source follow `staging`, which deploys each commit just before the source is synced."""
    staging = await PlannedSource(team.manager, "staging").add(environment="staging", suffix="-staging")
    staging.commits = team.source.commits
    await team.commit(**{".stackd": "environments: {staging: {}, production: {}}"})
    await team.source.add(environment="production", after="staging", after_time_ns=TRIAL_SECONDS * SECOND)
    with_plans_and_consents(team)
    sync_main = team.manager.sources.sync_now

    async def sync_now(name, **options):
        if staging.files != team.source.files:
            staging.files = team.source.files
            with suppress(StackdError):  # it has skipped a stack
                await staging.sync(approve_prune=True)
            await asyncio.sleep(30)
        await sync_main(name, **options)

    team.manager.sources.sync_now = sync_now


def is_staged(team):
    return "staging" in team.manager.view.sources


async def push_and_pass(team, **files):
    """Push a commit, and let it pass staging if there is one."""
    await team.push(**files)
    if is_staged(team):
        await asyncio.sleep(TRIAL_SECONDS)
        await team.run("sync main")
        await asyncio.sleep(60)


async def make_wait(team, kinds):
    """Give each stack a change from app:1 to app:2 that waits for one reason of its kind.

    Beside a promotion, the other changes concern only production, or else they would wait in staging.
    """
    with_plans_and_consents(team)
    overlay = ""
    if "promotion" in kinds.values():
        await with_staging(team)
        overlay = ".production"
    await push_and_pass(
        team, **{stack: database("data", "app:1") if kind == "data" else app() for stack, kind in kinds.items()}
    )
    for stack in (stack for stack, kind in kinds.items() if kind == "rollback"):
        await push_and_pass(team, **{stack + overlay: app("app:2")})
        await team.run(f"rollback {stack} --yes", 0)

    files = {
        "error": TYPO,
        "hazard": UNSET_VARIABLE,
        "data": database("files", "app:2"),
        "image": app(UNPUBLISHED),
        "build": BUILT,
    }
    commit = {}
    for stack, kind in kinds.items():
        if kind == "removal":
            commit[stack] = None
        elif kind != "promotion":
            commit[stack + overlay] = files.get(kind, app("app:2"))
    if "needs" in kinds.values():
        commit["base"] = TYPO
    team.manager.registry_errors[UNPUBLISHED] = "missing"
    team.source.commit({"src/Dockerfile": "FROM scratch"})
    await push_and_pass(team, **commit, **{".stackd": settings_for(team, kinds)})
    if is_staged(team):
        await team.push(**{stack: app("app:2") for stack, kind in kinds.items() if kind == "promotion"})


def settings_for(team, kinds):
    rules = {"approval": "approval: manual", "window": window_setting(team.manager.clock.now()), "needs": "needs: [base]"}
    own_rules = ", ".join(f"{stack}: {{{rules[kind]}}}" for stack, kind in kinds.items() if kind in rules)
    settings = f"prune_limit: 0\nbuild: true\nstacks: {{{own_rules}}}"
    if is_staged(team):
        return f"{settings}\nenvironments: {{staging: {{}}, production: {{}}}}"
    return settings


async def build_images(team):
    """Stand in for `sync --build`, which needs Docker."""
    for build in wanted_builds(team.manager.view, team.manager.view.sources["main"]):
        pushed = PushedImage(name=image("2", build.stack), content="2", size_bytes=1, pushed_at=team.manager.writer.now)
        await team.manager.writer.execute(RecordBuild(build=build.key, image=pushed, principal=ANN.principal, role=ANN.role))


async def follow(team, reason):
    """Run the command that a reason offers, or else correct the file that it names. Return the command."""
    commands = re.findall(r"run `stackd (.*?)`", " ".join(choice["text"] for choice in reason["choices"]))
    if reason["kind"] == "error":
        await team.push(**{reason["place"].partition(".yaml")[0]: app("app:2")})
        await skip_new_trial(team, reason["stack"])
        return ""
    is_build = commands[-1] == "sync main --build"
    if is_build:
        await build_images(team)
    else:
        await team.run(commands[-1])
    await team.run("sync main")
    await asyncio.sleep(60)
    if is_build:
        await skip_new_trial(team, reason["stack"])
    return commands[-1]


async def skip_new_trial(team, stack):
    """End the wait for staging that a corrected file, or an image that staging hasn't run, begins anew."""
    if is_staged(team):
        (trial,) = await reasons_of(team, stack)
        assert trial["code"] == CODES["promotion"]
        await follow(team, trial)


@pytest.mark.parametrize(
    ("first", "second"), [pytest.param(*pair, marks=() if pair in SAMPLE else pytest.mark.long) for pair in PAIRS]
)
def test_choice_ends_its_own_reason_and_deploys_nothing_else(tell, first, second):
    def result_of(stack, kind):
        return {"removal": None, "image": UNPUBLISHED, "build": image("2", stack)}.get(kind, "app:2")

    async def story(team):
        await make_wait(team, {"shop": first, "blog": second})
        assert (await codes_of(team, "shop"), await codes_of(team, "blog")) == ([CODES[first]], [CODES[second]])
        await team.run("source resume main", 0)
        await team.run("sync main")
        assert team.source.images() == {"shop": "app:1", "blog": "app:1"}

        (of_shop,), (of_blog,) = await reasons_of(team, "shop"), await reasons_of(team, "blog")
        command = await follow(team, of_shop)
        assert (await codes_of(team, "shop"), team.source.images().get("shop")) == ([], result_of("shop", first))
        if f"stackd {command}" not in (choice["command"] for choice in of_blog["choices"]):  # or else it has named both
            assert (await codes_of(team, "blog"), team.source.images().get("blog")) == ([CODES[second]], "app:1")
            await follow(team, of_blog)
        assert (await codes_of(team, "blog"), team.source.images().get("blog")) == ([], result_of("blog", second))

    tell(story)


@pytest.mark.parametrize(
    ("files", "code"),
    [
        ({"shop.yaml": TYPO}, "source.stack.skipped"),
        ({"shop.yaml": "not: [a stack"}, "source.stack.skipped"),
        ({"shop.yaml": "no: services"}, "source.stack.skipped"),
        ({"shop.yaml": app("app:2", 'environment: {A: "${A}", B: "${B}"}'), "blog.yaml": TYPO}, "source.stack.skipped"),
        ({"db.yaml": database("files"), "blog.yaml": TYPO}, "volume.orphaned"),
        ({f"new{number}.yaml": TYPO for number in range(MAX_SKIPPED + 2)}, "source.stack.skipped"),
    ],
    ids=["typo", "syntax", "unrecognized", "hazards", "data", "many"],
)
def test_skipped_stacks_store_no_error_of_the_source_but_clients_see_that_of_the_sync(files, code):
    async def story(source):
        source.commit(files)
        with pytest.raises(StackdError) as raised:
            await source.sync()
        assert (source.status.error, source.status.error_code) == ("", "")
        assert source.error == (code, format_error(raised.value, ""))
        assert raised.value.code == code

        source.is_reachable = False
        await source.poll()
        assert source.status.error_code == source.error.code == "source.git.failed"

    with_source(story)


def test_all_gates_of_a_stack_are_named_at_once(tell):
    async def story(team):
        with_plans_and_consents(team)
        rules = f"approval: manual, needs: [blog], {window_setting(team.manager.clock.now())}"
        await team.push(shop=app("app:2"), blog=TYPO, **{".stackd": f"stacks: {{shop: {{{rules}}}}}"})
        listed = [(reason["kind"], reason["is_next"]) for reason in await reasons_of(team, "shop")]
        assert listed == [("approval", False), ("window", True), ("needs", True)]
        for command in ("status", "source inspect main", "plan --source main"):
            said = " ".join((await team.run(command)).split())
            assert "shop is waiting for its deployment window" in said, command
            assert "shop is waiting for blog" in said, command

        await team.run("approve main --yes", 0)
        (window, _) = await reasons_of(team, "shop")
        assert window["choices"][0]["text"].endswith("to deploy immediately, even before blog")
        assert window["choices"][0]["text"] in " ".join((await team.run("status")).split())

    tell(story)


def test_skipped_stack_names_the_gates_behind_its_error(tell):
    async def story(team):
        with_plans_and_consents(team)
        await team.push(shop=UNSET_VARIABLE, **{".stackd": "stacks: {shop: {approval: manual}}"})
        assert await codes_of(team, "shop") == [CODES["hazard"], CODES["approval"]]
        for command in ("status", "source inspect main", "plan --source main"):
            assert "afterwards, shop is waiting for approval" in " ".join((await team.run(command)).lower().split()), command
        await team.push(shop=app("app:2"))
        assert (await codes_of(team, "shop"), team.source.images()["shop"]) == ([CODES["approval"]], "app:1")

    tell(story)


def test_approve_fails_for_the_commits_own_error_but_not_for_an_older_one(tell):
    async def story(team):
        await team.push(blog=TYPO)
        await team.run("approve main --yes", 1)
        await team.push(shop=app("app:2"))
        assert "skipped stack blog" in await team.run("approve main --yes", 0)
        assert team.source.images() == {"shop": "app:2", "blog": "app:1"}

    async def with_approvals(team):
        await team.run("approve main --yes", 0)
        await story(team)

    tell(with_approvals, needs_approval=True)


def test_approval_of_one_stack_succeeds_beside_a_typo_in_the_same_commit(tell):
    async def story(team):
        await team.push(shop=app("app:2"), blog=TYPO)
        assert "skipped stack blog" in await team.run("approve main --yes", 0)
        assert team.source.images() == {"shop": "app:2", "blog": "app:1"}

    tell(story, "stacks: {shop: {approval: manual}}")


def test_reasons_of_the_previous_level_keep_their_stacks_back_and_get_their_codes_after_it(tell):
    async def story(team):
        kinds = {"shop": "error", "blog": "data", "wiki": "approval", "mail": "rollback", "news": "removal"}
        await make_wait(team, kinds)
        stored = team.manager.view.source_statuses["main"]
        assert [file.reasons for file in stored.skipped] == [(), ()]
        assert {file.stack: file.is_held for file in stored.skipped} == {"blog": True, "shop": False}
        assert (stored.error_code, stored.held_prune) == ("volume.orphaned", ("news",))
        assert stored.error.startswith("skipped stack blog (and 1 more): ")
        shown = await shown_by(team)
        codes = {stack: [CODES[kind]] for stack, kind in kinds.items()}
        assert {stack: await codes_of(team, stack) for stack in kinds} == codes | {"shop": ["source.stack.skipped"]}

        await team.manager.submit(RaiseLevel(level=FEATURE_LEVEL))
        await asyncio.sleep(1)
        stored = team.manager.view.source_statuses["main"]
        assert (stored.error, stored.held_prune, len(stored.removals)) == ("", (), 1)
        assert await shown_by(team) == shown
        await team.run("sync main", 1)
        assert await shown_by(team) == shown
        assert {stack: await codes_of(team, stack) for stack in kinds} == codes
        assert team.source.images() == dict.fromkeys(kinds, "app:1")

    tell(story, level=OLDEST_LEVEL)
