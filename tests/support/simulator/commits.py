"""Simulate a stream of git commits to one source under fault injection.

Example: `python -m tests.support.simulator.commits --seed 1`. Some commits cannot run, contain an invalid file, revert earlier
commits, need an approval that may never come, or are never polled. At the end the cluster must run exactly the last commit, and
the revision history must be correct for every commit. Both are checked against the commits and the running tasks, independently
of the engine.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import logging
import sys
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from stackd.api.control.revisions import RevisionView
from stackd.base.errors import SpecErrors, StackdError
from stackd.engine.admit.commands.sources.reports import SKIPPED_COMMITS_MAX
from stackd.engine.admit.inputs import ApproveSource, PutSource, Rejected
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Revision, Source
from stackd.engine.state.releases.history import release_images
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, RevisionState, RolloutState, SourceKind
from stackd.engine.state.view import View
from stackd.gitops.git import mirror as git
from stackd.gitops.reader import StackReader
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.watching.watcher import SourceWatcher
from stackd.manager.views.releases.revisions import history
from stackd.spec.files import DictFiles
from tests.support.builders.live_manager import at_once
from tests.support.simulator.cluster import COMMAND_TIMEOUT_SECONDS, RETRY_DELAY_SECONDS, SimulatedCluster, Violation
from tests.support.simulator.faults import FaultInjector
from tests.support.simulator.loop import VirtualClock, run

NAME = "main"
STACKS = ("shop", "blog", "wiki", "logs", "cron")
REPLICAS = 2

COMMITS = 200
COMMITS_PER_FAULT = 5
PAUSE_SECONDS = 8.0
"""Mean time between two simulated git commits. Some rollouts finish within this time, and others don't."""

MANUAL_SHARE = 0.15
"""Fraction of stacks whose changes need a user's approval before they are deployed, chosen again for each simulated git
commit.
"""

APPROVED_SHARE = 0.5
APPROVAL_ATTEMPTS = 20

UNPOLLED_SHARE = 0.1
"""Fraction of simulated git commits that the cluster doesn't fetch before the next commit is made."""

GOOD = ("img:v1", "img:v2", "img:v3", "img:starts-in-3s", "img:stops-in-8s")
BAD = ("img:missing", "img:fails-at-start", "img:exits-1-after-1s")

KINDS = {
    "good": 8,
    "bad": 3,
    "half-broken": 3,
    "reverted": 3,
    "stack removed": 1,
    "stack added": 2,
    "nothing deployed changed": 1,
}

_SETTINGS = {"on_error": "stop", "revert_group": "all"}
"""The checks judge each commit as a whole. The explorer covers stacks that fail alone."""

_STACK = """\
services:
  web:
    image: {image}
    deploy:
      replicas: {replicas}
      restart_policy: {{delay: 1s}}
      update_config: {{monitor: 4s, failure_action: {then}}}
"""


@dataclass
class Commit:
    """A simulated git commit and its expected outcome.

    `images` maps each stack to its image. `is_broken` means that a file is invalid. Changes to the `manual` stacks need
    approval. `answered` means that a sync of the commit has finished; `deployed` means that the sync deployed it, except for
    the stacks in `left`.
    """

    label: str
    subject: str
    files: Mapping[str, str]
    images: Mapping[str, str]
    is_broken: bool = False
    manual: frozenset[str] = frozenset()
    answered: bool = False
    deployed: bool = False
    left: frozenset[str] = frozenset()


class _CommitFiles(DictFiles):
    """The files of a commit, all in the repository root."""

    packer = None

    def text(self, name: str) -> bytes:
        return self.read(name)

    def fingerprint(self, path: str) -> str | None:
        try:
            return self.read(path).hex()
        except StackdError as error:
            return error.code


class _CommitTree:
    def __init__(self, files: Mapping[str, str]) -> None:
        self._files = _CommitFiles({path: text.encode() for path, text in files.items()})
        self._paths = list(files)
        self.unseen: dict[str, str] = {}

    @property
    def links(self) -> Mapping[str, str]:
        return {}

    def paths(self) -> list[str]:
        return self._paths

    def names_in(self, folder: str) -> list[str]:
        return [name for above, _, name in (path.rpartition("/") for path in self.paths()) if above == folder]

    def edits_since(self, earlier: object) -> None:
        return None

    def files(self, _folder: str) -> _CommitFiles:
        return self._files


@dataclass
class ObservedRevision:
    """A deployment that the commit simulation has seen: the ID of its git commit (`label`) and, once its rollout has finished,
    its result. `is_kept_out` means that it changed no stack, while a rollback kept one from running what the commit says.
    """

    label: str
    subject: str
    author: str
    result: RevisionState | None = None
    is_kept_out: bool = False


@dataclass
class CommitSimulation:
    """A simulated git repository that makes commits, has the leader deploy them, and checks the results.

    It also stands in for the git reader that the leader polls. With `reverts`, failed commits are reverted automatically and no
    stack needs approval.
    """

    cluster: SimulatedCluster
    reverts: bool = False
    commits: list[Commit] = field(default_factory=list)
    counts: Counter[str] = field(default_factory=Counter)

    def __post_init__(self) -> None:
        self._rng = self.cluster.make_rng("commits")
        self._reader = StackReader({})
        self._revisions: dict[str, ObservedRevision] = {}
        self._images_at_poll: dict[str, str] = {}
        """The image of each stack when the source was last read. It may be one that the stack has rolled back to."""
        self._released_at_poll: dict[str, str] = {}
        """The image of each stack's release at that time. A stack that has rolled back from it is held, not changed again."""
        self._revisions_at_poll: list[Revision] = []
        self.cluster.checker.observers.append(self._check_revisions)

    # User actions.

    async def keep_committing(self, number: int) -> None:
        for _ in range(number):
            (kind,) = self._rng.choices(list(KINDS), list(KINDS.values()))
            self._commit(kind)
            self.counts[kind] += 1
            if self._rng.random() >= UNPOLLED_SHARE:
                await self.sync()
                if self.commits[-1].left and self._rng.random() < APPROVED_SHARE:
                    await self._approve()
            await asyncio.sleep(self._rng.expovariate(1 / PAUSE_SECONDS))

    async def finish(self) -> None:
        """Make and sync a final commit in which every stack works."""
        images = {name: image if image in GOOD else GOOD[0] for name, image in self._latest_images().items()}
        self._add("the last one", images or {STACKS[0]: GOOD[0]}, may_wait=False)
        await self.sync()

    def _commit(self, kind: str) -> None:
        images = dict(self._latest_images())
        present, absent = sorted(images), sorted(set(STACKS) - set(images))
        match kind:
            case "reverted" if self.commits:
                return self._add(kind, self._rng.choice(self.commits).images)
            case "stack removed" if len(present) > 1:
                del images[self._rng.choice(present)]
            case "stack added" if absent:
                images[self._rng.choice(absent)] = self._rng.choice(GOOD)
            case "bad":
                images[self._rng.choice(present or STACKS)] = self._rng.choice(BAD)
            case "nothing deployed changed":
                pass
            case _:
                images[self._rng.choice(present or STACKS)] = self._rng.choice(GOOD)
        return self._add(kind, images, is_broken=kind == "half-broken")

    def _latest_images(self) -> Mapping[str, str]:
        return self.commits[-1].images if self.commits else {}

    def _add(self, subject: str, images: Mapping[str, str], *, is_broken: bool = False, may_wait: bool = True) -> None:
        label = f"{len(self.commits):04x}{self._rng.getrandbits(144):036x}"
        files = {f"{name}.yaml": self._text(image) for name, image in sorted(images.items())}
        if is_broken:
            files["new.yaml"] = "services:\n  web:\n    imaeg: img:v1\n"
        may_wait = may_wait and not self.reverts
        manual = frozenset(name for name in STACKS if may_wait and self._rng.random() < MANUAL_SHARE)
        files[SETTINGS_FILE] = json.dumps(_SETTINGS | {"stacks": {name: {"approval": "manual"} for name in sorted(manual)}})
        self.commits.append(Commit(label, subject, files | {"README.md": label}, dict(images), is_broken, manual))

    def _text(self, image: str) -> str:
        then = "rollback" if len(image) % 2 else "pause"
        return _STACK.format(image=image, replicas=REPLICAS, then=then)

    async def add_source(self) -> None:
        source = Source(name=NAME, kind=SourceKind.GIT, location="https://git.test/ops.git", reverts=self.reverts)
        await self.cluster.submit(PutSource(source=source, principal=SYSTEM))

    async def sync(self) -> None:
        """Have the current leader deploy the latest simulated git commit, retrying until it is accepted or rejected."""
        commit = self.commits[-1]
        while not commit.answered:
            try:
                async with asyncio.timeout(COMMAND_TIMEOUT_SECONDS):
                    proposals = SourceDeployer(self.cluster.leader.writer, self.cluster.key, off_loop=at_once)
                    await SourceWatcher(NAME, self, proposals, VirtualClock()).sync_now(SyncOptions(approve_prune=True))
                if commit.is_broken:
                    self._report(f"commit {commit.label} was accepted although it contains an invalid file")
                self._expect(commit, commit.manual)
            except SpecErrors:
                if not commit.is_broken:
                    raise
                commit.answered = True
            except TimeoutError, StackdError:
                await asyncio.sleep(RETRY_DELAY_SECONDS)

    async def _approve(self) -> None:
        """Approve deploying the latest git commit to all its stacks, and sync the cluster to it."""
        commit = self.commits[-1]
        command = ApproveSource(name=NAME, commit=commit.label, principal=SYSTEM)
        for _ in range(APPROVAL_ATTEMPTS):
            if not isinstance(await self.cluster.submit(command), Rejected):
                break
            commit.answered = False  # the pending approval was not stored
            await self.sync()
        else:
            raise Violation(f"commit {commit.label[:4]} changes {sorted(commit.left)}, but doesn't wait for approval")
        commit.answered = False
        commit.manual = frozenset()
        self.counts["approved"] += 1
        await self.sync()

    def _expect(self, commit: Commit, manual: frozenset[str]) -> None:
        """Record whether a git commit that the cluster has processed should be deployed. Its changes to the `manual` stacks
        need approval.
        """
        commit.answered = True
        changed = {name for name in STACKS if commit.images.get(name) != self._images_at_poll.get(name)}
        changed -= {name for name, image in self._released_at_poll.items() if commit.images.get(name) == image}
        commit.left = manual & changed
        is_repeated = any(one.label == commit.label for one in self._revisions_at_poll)  # a reply was lost
        if changed and changed == commit.left and not commit.deployed and not is_repeated:
            self.counts["fully awaiting approval"] += 1
            return
        self.counts["partly awaiting approval"] += bool(commit.left)
        commit.deployed = any(one.images for one in self.commits)  # before the first stack, there is nothing to deploy

    # The Origin interface.

    async def snapshot(self) -> SourceSnapshot:
        commit = self.commits[-1]
        view = self.cluster.leader.writer.view
        services = (row for row in view.services.values() if not row.removing)
        self._images_at_poll = {row.stack: spec_of(view, row.spec).container.image for row in services}
        releases = (one for name in self._images_at_poll for one in view.stored_releases(name)[-1:])
        self._released_at_poll = {one.stack: release_images(view, one)["web"] for one in releases}
        self._revisions_at_poll = list(view.revisions.values())
        found = self._reader.read(_CommitTree(commit.files), "source")
        return SourceSnapshot(
            label=commit.label,
            stacks=found.stacks,
            problems=found.problems,
            author="Ann",
            subject=commit.subject,
            settings=found.settings,
            commits_since=self._overtaken,
        )

    async def _overtaken(self, known: str) -> tuple[git.Commit, ...]:
        labels = [commit.label for commit in self.commits]
        between = self.commits[labels.index(known) + 1 : -1]
        return tuple(git.Commit(commit.label, "", commit.subject) for commit in between)

    async def changed(self) -> None:
        await asyncio.Event().wait()

    async def close(self) -> None:
        pass

    # Invariants.

    def _report(self, what: str) -> None:
        self.cluster.checker.findings.append(what)

    def _check_revisions(self, _past: View, present: View, changes: Changes) -> None:
        for row in changes.puts:
            if not isinstance(row, Revision) or row.source != NAME:
                continue
            self.counts["reverted automatically"] += bool(row.back_from) and row.id not in self._revisions
            known = self._revisions.setdefault(row.id, self._new_observation(row))
            if row.finished_at and known.result is not row.state:
                known.result = row.state
                known.is_kept_out = self._is_kept_out(present, row)
                self.counts[f"result {row.state}"] += 1
                for what in self._result_violations(present, row):
                    self._report(f"{row.label[:4]} ({self._commit_by_label(row.label).subject}) is {row.state}: {what}")

    def _new_observation(self, revision: Revision) -> ObservedRevision:
        if revision.is_partial:  # a revert that leaves the source at a mixture of commits
            return ObservedRevision(revision.label, f"revert of {', '.join(revision.changed or ())}", author="")
        return ObservedRevision(revision.label, self._commit_by_label(revision.label).subject, author="Ann")

    def _is_kept_out(self, view: View, revision: Revision) -> bool:
        """Return True if a commit has finished without changing a stack, although other images run than it asks for."""
        if revision.state is not RevisionState.CONVERGED or revision.changed or revision.left or revision.back_from:
            return False
        images = self._commit_by_label(revision.label).images
        return any(not self._running(view, f"{stack}_web")[image] for stack, image in images.items())

    def _commit_by_label(self, label: str) -> Commit:
        return next(commit for commit in self.commits if commit.label == label)

    def _result_violations(self, view: View, revision: Revision) -> Iterator[str]:
        """Yield each fact that contradicts the result just recorded for a deployment, such as too few running replicas for one
        marked as converged.
        """
        images = self._commit_by_label(revision.label).images
        services = [row for key in revision.services if (row := view.services.get(key)) is not None and not row.removing]
        own = [row for row in services if row.revision == revision.id and row.stack in (revision.changed or revision.stacks)]
        match revision.state:
            case RevisionState.CONVERGED if revision.is_partial:
                for service in own:
                    running = self._running(view, service.name)
                    if all(running[image] < REPLICAS for image in GOOD):
                        yield f"{service.name} was reverted to {dict(running)}"
            case RevisionState.CONVERGED:
                for service in own:
                    running = self._running(view, service.name)
                    if images[service.stack] in BAD or running[images[service.stack]] < REPLICAS:
                        yield f"the running tasks of {service.name} are {dict(running)}"
            case RevisionState.SUPERSEDED:
                stacks = [view.stacks.get(name) for name in revision.stacks]
                is_untouched = all(stack is not None and stack.updated_at <= revision.created_at for stack in stacks)
                if is_untouched and not self._is_overtaken(view, revision):
                    yield "none of its stacks has changed since"
            case RevisionState.FAILED | RevisionState.ROLLED_BACK:
                if not revision.evidence:
                    yield f"no evidence of the failure was recorded: {revision.message}"
            case other:
                yield f"{other} is not a final state"

    def _is_overtaken(self, view: View, revision: Revision) -> bool:
        """Return True if a later deployment asks for the image that a service is rolling back to, which changes no stack."""
        for later in view.revisions.values():
            if later.source != NAME or later.created_at <= revision.created_at:
                continue
            stacks = set(revision.changed or revision.stacks).difference(later.left)
            for stack, image in self._commit_by_label(later.label).images.items():
                if stack in stacks and image == self._rollback_image(view, f"{stack}_web"):
                    return True
        return False

    @staticmethod
    def _rollback_image(view: View, service: str) -> str | None:
        """Return the image that a service is rolling back to, if it is."""
        row = view.service_named(service)
        rollout = view.rollouts.get(row.id) if row is not None else None
        if rollout is None or rollout.state is not RolloutState.ROLLBACK_STARTED:
            return None
        target = view.specs.get(rollout.target)
        return target.spec.container.image if target is not None else None

    def _history_violations(self, shown: Sequence[RevisionView]) -> Iterator[str]:
        """Yield the git commits that the deployment history omits, or wrongly shows as skipped or refused."""
        listed = {one.commit for one in shown}
        for commit in self.commits[-SKIPPED_COMMITS_MAX:]:
            if commit.label not in listed:
                yield f"{commit.label[:4]} ({commit.subject}) isn't in the history"
        for one in shown:
            commit = self._commit_by_label(one.commit)
            if not one.id and (commit.deployed or (one.result == "refused" and not commit.is_broken)):
                yield f"{one.commit[:4]} ({commit.subject}) is shown as {one.result}"

    @staticmethod
    def _running(view: View, service: str) -> Counter[str]:
        """Return the number of running tasks of a service, by image."""
        row = view.service_named(service)
        tasks = view.tasks_of_service(row.id) if row is not None else ()
        specs = [view.specs.get(task.spec) for task in tasks if view.status_of(task.id).state is TaskState.RUNNING]
        return Counter(row.spec.container.image for row in specs if row is not None)

    def check_final_state(self) -> None:
        """Check that the cluster runs exactly the last git commit, and that the deployment history lists every commit with its
        correct result.
        """
        view, last = self.cluster.view, self.commits[-1]
        runs = {name: self._running(view, name) for name in sorted(row.name for row in view.services.values())}
        wanted = {f"{name}_web": Counter({image: REPLICAS}) for name, image in sorted(last.images.items())}
        if runs != wanted:
            self._report(f"the cluster runs {runs}, but the last commit specifies {wanted}")
        if (containers := sum(one.running for node in self.cluster.nodes for one in node.host.containers.values())) != (
            REPLICAS * len(wanted)
        ):
            self._report(f"unexpected number of running containers: {containers}")
        listed = [one.label for one in self._revisions.values()]
        taken = [commit.label for commit in self.commits if commit.deployed]
        if list(dict.fromkeys(listed)) != taken:
            odd = set(listed) ^ set(taken)
            self._report(
                f"revisions don't match the commits: {[self._commit_by_label(label).subject for label in odd] or 'order'}"
            )
        for what in self._history_violations(history(view, NAME, passed=True)):
            self._report(what)
        for shown in history(view, NAME):
            observed = self._revisions[shown.id]
            result = RevisionState.ROLLED_BACK if observed.is_kept_out else observed.result
            if (shown.result, shown.subject, shown.author) != (result, observed.subject, observed.author):
                self._report(f"{shown.commit[:4]} is shown as {shown.result} {shown.subject}, and was {result}")


async def simulate_commits(seed: int, commits: int = COMMITS, *, reverts: bool = False) -> Counter[str]:
    """Run the commit simulation for one seed, and return its event counts. Raises Violation if a check fails."""
    cluster = SimulatedCluster(seed, nodes=3, managers=3)
    async with cluster.running():
        repository, injector = CommitSimulation(cluster, reverts), FaultInjector(cluster)
        await repository.add_source()
        async with asyncio.TaskGroup() as group:
            injection = group.create_task(injector.inject_many(commits // COMMITS_PER_FAULT, commits * PAUSE_SECONDS))
            await repository.keep_committing(commits)
            injector.heal()
            await injection
        await repository.finish()
        await cluster.wait_converged()
        repository.check_final_state()
    repository.counts["faults"] = injector.counts.total()
    return repository.counts


def main() -> int:
    """Run the commit simulation, and return exit status 1 if a seed failed."""
    parser = argparse.ArgumentParser(prog="python -m tests.support.simulator.commits", description=__doc__)
    parser.add_argument("--seed", type=int, default=1, help="the first seed")
    parser.add_argument("--count", type=int, default=10, help="number of seeds to run")
    parser.add_argument("--commits", type=int, default=COMMITS, help="number of commits per seed")
    parser.add_argument("--reverts", action="store_true", help="automatically revert failed commits to the last good commit")
    options = parser.parse_args()
    logging.disable(logging.CRITICAL)  # every injected fault would be logged
    total: Counter[str] = Counter()
    failed = 0
    for seed in range(options.seed, options.seed + options.count):
        try:
            total += run(simulate_commits(seed, options.commits, reverts=options.reverts), grain=0.25)
            print(f"seed {seed}: the last commit is running, and the revision history is correct", flush=True)
        except* Violation as errors:
            failed += 1
            print(f"FAILED {errors.exceptions[0]}", flush=True)
    print(f"{options.count} runs of {options.commits} commits, {failed} failed")
    print(*(f"  {name}: {count}" for name, count in sorted(total.items())), sep="\n")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
