"""The shapes, operations and checks of stacks that need each other or go together. The partner `blog` is the platform.

The other checks take every push for deployed at once, so these shapes have only their own.
"""

import json
from dataclasses import dataclass
from functools import partial

from tests.explore.checks.check import Check
from tests.explore.operations import NO_TIMEOUT, accepted, has_spare_node, set_drained
from tests.explore.release_operations import listed_operation, release_both
from tests.explore.shapes import NEIGHBOUR, SHAPES, SOURCE, STACK, WEB, Shape

PLATFORM = f"{NEIGHBOUR}_site"


@dataclass(frozen=True)
class LinkedShape(Shape):
    """`app` needs its partner or, with `is_group`, is in one named `revert_group` with it."""

    is_group: bool = False

    def settings(self):
        if self.is_group:
            return super().settings() | {"revert_group": "shop"}
        return super().settings() | {"stacks": {STACK: {"needs": [NEIGHBOUR]}}}

    def files(self, release, program):
        files = super().files(release, program)
        if release.partner.kind == "typo":
            files[f"{NEIGHBOUR}/stack.yaml"] = json.dumps({"services": {"site": {"imgae": str(release.partner)}}})
        return files

    @property
    def checks(self):
        return (Outcomes, Together) if self.is_group else (Outcomes, Order, Drains)


def _linked(name, operations, **options):
    options = {"replicas": 1, "has_partner": True, "failure_action": "rollback", "reverts": True} | options
    return LinkedShape(name, triples=("good", "both-good", "both-crash", "new-leader", *operations.split()), **options)


SHAPES.update(
    (shape.name, shape)
    for shape in (
        _linked("needs", "only-partner-crash partner-typo partner-rollback git-revert urgent", names_commit=True),
        _linked("needs-paused", "only-partner-crash git-revert", failure_action="pause", reverts=False),
        _linked("needs-drained", "drain-platform activate", replicas=3, order="start-first", names_commit=True),
        # A needed stack also waits for as long as its users' health checks take to fail: four of Docker's 30 seconds.
        _linked("needs-staged", "only-partner-crash drain-platform", replicas=3, has_staging=True, promotion_seconds=40 + 120),
        _linked("revert-group", "partner-typo", names_commit=True, is_group=True),
    )
)

listed_operation("partner-typo")(partial(release_both, kind="good", partner_kind="typo"))


@listed_operation("urgent")
async def deploy_before_the_platform(run):
    run.admitted_alone = run.release.build
    await accepted(run, "approve", SOURCE, "--now", "--stack", STACK, "--yes", *NO_TIMEOUT)


@listed_operation("drain-platform")
async def drain_the_platform(run):
    """Drain the node of production's platform, unless that would leave only one node."""
    platform = run.running(NEIGHBOUR, NEIGHBOUR)
    if platform and has_spare_node(run):
        await set_drained(run, platform[0].node, True)


def _deployed(world):
    return world.definitions[WEB].build, world.definitions[PLATFORM].build


class Order(Check):
    """`app` gets a new build only once the platform has proven the build of a commit that has both."""

    guarantee = 6

    def __init__(self, run):
        super().__init__(run)
        self._known = set()
        run.admitted_alone = None

    def redefined(self, service, before, after):
        if service != WEB or after is None or after.build in self._known:  # a known build may return without waiting
            return
        self._known.add(after.build)
        partners = {release.partner for release in self.run.commits.values() if release.build == after.build}
        platform = self.world.definitions.get(PLATFORM)
        is_proven = platform is not None and platform.build in partners and self._has_served(platform.build)
        self.require(is_proven or after.build == self.run.admitted_alone, "a stack goes before one that it needs", after.build)

    def _has_served(self, build):
        own = (process for process in self.world.processes() if (process.stack, process.build) == (NEIGHBOUR, build))
        return any(process.healthy_at + self.shape.monitor <= self.world.now() for process in own)


class Drains(Check):
    """A drain ends, and in each environment the platform stops only after `app` has left its node."""

    guarantee = 6

    def __init__(self, run):
        super().__init__(run)
        self._is_quiet = True
        self._leaving = []

    def step_began(self, step):
        if step.name == "new-leader":
            return
        # A release stops tasks in an order of its own.
        self._leaving = self._alive() if step.name == "drain-platform" and self._is_quiet else []
        self._is_quiet = False

    def _alive(self):
        return [process for process in self.world.processes() if process.exit_code is None]

    async def settled(self):
        left = [process for process in self._alive() if process.node in self.run.drained]
        self.require(not left, "a drain doesn't end", *left)
        leaving = [process for process in self._leaving if process.node in self.run.drained]
        for platform in (process for process in leaving if process.stack.startswith(NEIGHBOUR)):
            users = (process for process in leaving if process.stack == platform.stack.replace(NEIGHBOUR, STACK))
            late = [user for user in users if user.node == platform.node and user.ended_at > platform.ended_at]
            self.require(not late, "a drain stops a stack before one that needs it", platform, *late)
        self._is_quiet, self._leaving = True, []


class Together(Check):
    guarantee = 6

    async def settled(self):
        asked = {(release.build, release.partner) for release in self.run.commits.values()}
        self.require(_deployed(self.world) in asked, "a group is deployed in half", *_deployed(self.world))


class Outcomes(Check):
    """No wait outlasts its cause, and no command outlasts its commit or calls a waiting one converged."""

    guarantee = 6

    async def settled(self):
        release = self.run.release
        is_live = _deployed(self.world) == (release.build, release.partner)
        state = (await self.run.commit_results())[self.run.newest_commit]
        if release.is_good and release.partner.is_good and not self.run.rejected:
            self.require(is_live, "a good commit keeps waiting", *_deployed(self.world))
            self.require(state == "converged", "a good commit hasn't converged", state)
        is_unproven = self.exempt(
            self.shape.has_staging and not (release.is_good and release.partner.is_good),
            "It must first be healthy on staging",
            "specification/sources.md",
        )
        if (
            not is_unproven
            and STACK in self.run.pushes[self.run.newest_commit].stacks
            and _deployed(self.world)[0] != release.build
        ):
            self.require(state in ("refused", "failed", "rolled_back"), "a commit that can't go on hasn't failed", state)
        for command in self.run.commands:
            self.require(command.exit_code is not None, "a command keeps waiting", command)
