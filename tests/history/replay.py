"""Pushes adapted commits to the git source of a real cluster, and has each one judged."""

import json
import re
import shutil
import time
from dataclasses import replace

from tests.history import stand_in
from tests.history.adapt import MONITOR
from tests.history.compare import FINDINGS, Kind, Observation, Plan, Verdict, advance, judge_commit, judge_exit_code
from tests.history.docker_config import read_stack
from tests.history.repository import git

SOURCE = "ops"
BROKEN = "always-broken"
BROKEN_IMAGE = "always-broken:1"
BROKEN_PORT = 8000
SYNC_SECONDS = 600
TIMED_OUT = 4
SETTLE_SECONDS = 20
"""Time after `sync` in which a finding may still go away, since old tasks stop and other stacks finish in the background."""
WAITING_COMMITS = 2
"""Number of commits that pass a waiting stack before the replay decides for it, as an operator would."""
CONFIRMATION = re.compile(r"--approve-prune|--abandon-volume [\w./-]+")


def broken_stack(number):
    """Return the file of the broken stack for a commit. It works in commit 0, and crashes anew in two of three later ones."""
    service = {"image": BROKEN_IMAGE, "entrypoint": stand_in.ENTRYPOINT, "environment": {stand_in.SERVICE: f"{BROKEN}_web"}}
    service["ports"] = [{"target": BROKEN_PORT}]  # a failed worker would spare the other services of its release
    service["deploy"] = {"update_config": {"monitor": MONITOR}, "rollback_config": {"monitor": MONITOR}}
    if number:
        service["environment"][stand_in.CRASH] = str(number - 1 if number % 3 == 0 else number)
        service["deploy"]["update_config"]["monitor"] = "1m"  # a busy machine may be slow to see the crash
    return json.dumps({"services": {"web": service}})


def _changes_only_own_keys(planned):
    """Return True if a planned change is invisible to Docker, as when a new service changes another's defaults."""
    fields = [entry["field"] for entry in planned["entries"]]
    if not fields or planned["created"] or planned["removed"]:
        return False
    return all(field.startswith("x-stackd.") for field in fields)


class Replay:
    """The state between commits. `log` gets each command with its output."""

    def __init__(self, cluster, scratch, watcher, log, *, settings, has_broken_stack):
        self._cluster = cluster
        self._scratch = scratch
        self._checkout = scratch / "checkout"
        self._watcher = watcher
        self._log = log
        self._settings = settings
        self._has_broken_stack = has_broken_stack
        self._files = {}
        self._wanted = {}
        self._deployed = {}
        self._objects = set()
        self._hints = []
        self._running = frozenset()
        self._seen = frozenset()

    def set_up(self, trees):
        """Load the images of all commits, and add a source without stacks."""
        images = {BROKEN_IMAGE: {BROKEN_PORT}}
        for tree in trees:
            for image, ports in tree.images.items():
                images.setdefault(image, set()).update(ports)
            for folder in tree.host_folders:
                folder.mkdir(parents=True, exist_ok=True)
        archive = self._scratch / "images.tar"
        archive.write_bytes(stand_in.image_archive(images, self._scratch.name))
        for node in self._cluster.nodes:
            self._require("image", "load", archive, node=node)
        git(self._scratch, "init", "--quiet", "--bare", "--initial-branch=main", "origin.git")
        git(self._scratch, "init", "--quiet", "--initial-branch=main", self._checkout.name)
        git(self._checkout, "remote", "add", "origin", self._scratch / "origin.git")
        self._commit({}, "Add the settings")
        git(self._checkout, "push", "--quiet", "origin", "main")
        origin = ("--git", self._scratch / "origin.git", "--interval", "1h")
        self._require("source", "add", SOURCE, *origin, "--allow", self._scratch / "host", "--detach")

    def deploy(self, number, tree):
        """Plan, push and await a commit. Return the exit code of `sync`, and the verdicts."""
        print(f"\n===== {number} {tree.origin} {tree.subject}", file=self._log)
        files = dict(tree.files)
        if self._has_broken_stack:
            files[f"{BROKEN}/compose.yaml"] = broken_stack(number)
        changed = {path.partition("/")[0] for path, _ in files.items() ^ self._files.items()}
        commit = self._commit(files, f"Replay {tree.origin}")
        self._read_stacks(tree, changed)
        self._create_external_objects()

        git(self._checkout, "push", "--quiet", "origin", "main:next")
        plan, plan_output = self._plan()
        git(self._checkout, "push", "--quiet", "origin", "main")
        decisions = self._decisions()
        synced = self._run("sync", SOURCE, "--wait", "--commit", commit, "--timeout", f"{SYNC_SECONDS}s", *decisions)
        code = synced.code
        self._hints.append(set(CONFIRMATION.findall(plan_output + synced.out + synced.err)))
        if decisions and plan is not None:
            waiting = (self._plan()[0] or plan).waiting
            plan = replace(plan, waiting=waiting, confirmed=plan.waiting - waiting)

        verdicts = self._judge(plan or Plan())
        self._deployed = advance(self._deployed, self._wanted, verdicts)
        verdicts += judge_exit_code(code, verdicts, changed, breaks_a_stack=number > 0 and BROKEN in changed)
        for stack in changed & tree.unadapted.keys():
            verdicts.append(Verdict(Kind.UNJUDGED, stack, detail=f"cannot adapt its file: {tree.unadapted[stack]}"))
        if plan is None:
            verdicts.append(Verdict(Kind.UNJUDGED, "", detail=f"there is no plan: {plan_output}"))
        if code == TIMED_OUT:
            verdicts.append(Verdict(Kind.UNJUDGED, "", detail="the deployment has no result"))
        for node in self._cluster.nodes:
            if not node.is_running:
                verdicts.append(Verdict(Kind.CRASHED, "", detail=f"the daemon of {node.name} exited with {node.exit_code}"))
        return code, verdicts

    def _commit(self, files, subject):
        self._files = files
        for folder in self._checkout.glob("[!.]*"):
            shutil.rmtree(folder)
        for path, text in {**files, ".stackd.yaml": json.dumps(self._settings)}.items():
            (self._checkout / path).parent.mkdir(parents=True, exist_ok=True)
            (self._checkout / path).write_text(text)
        git(self._checkout, "add", "--all")
        git(self._checkout, "commit", "--quiet", "--message", subject)
        return git(self._checkout, "rev-parse", "HEAD").strip()

    def _read_stacks(self, tree, changed):
        for stack in changed:
            self._wanted.pop(stack, None)
            if stack in tree.stacks:
                self._wanted[stack] = read_stack(self._checkout / stack, len(self._cluster.nodes))

    def _create_external_objects(self):
        """Create the external networks, configs and secrets that no stack has defined so far."""
        for stack in self._wanted.values():
            self._objects |= stack.defined
        for stack in self._wanted.values():
            for kind, name in sorted(stack.external - self._objects):
                content = () if kind == "networks" else (self._checkout / ".stackd.yaml",)
                self._require(kind.removesuffix("s"), "create", "--", name, *content)
            self._objects |= stack.external

    def _decisions(self):
        """Return the options of `sync` that the hints have suggested since the commit that `WAITING_COMMITS` have passed."""
        if len(self._hints) <= WAITING_COMMITS:
            return []
        options = set.intersection(*self._hints[-1 - WAITING_COMMITS :])
        return [word for option in sorted(options) for word in option.split()]

    def _plan(self):
        """Return the plan of the new commit, or None if there is none, and the command's output."""
        done = self._run("plan", "--source", SOURCE, "--ref", "next", "--output", "json", quiet=True)
        plan = self._read_plan(json.loads(done.out)) if done.out else None
        return plan, done.out + done.err

    def _read_plan(self, view):
        services = [service for service in view["services"] if service["action"] != "unchanged"]
        for service in services:
            print("plan:", {key: service[key] for key in ("name", "action", "created", "removed", "entries")}, file=self._log)
        print("plan:", {key: view[key] for key in ("refused", "violations", "skipped", "held_prune")}, file=self._log)
        waiting = (*view["skipped"], *view["held_prune"])
        if view["refused"]:
            waiting = (*self._wanted, *self._deployed)
        return Plan(
            changed=frozenset(service["name"] for service in services if not _changes_only_own_keys(service)),
            restarted=frozenset(service["name"] for service in services if service["created"] or service["removed"]),
            waiting=frozenset(waiting),
        )

    def _judge(self, plan):
        """Judge the processes. Those that start or stop later count for the next commit."""
        deadline = time.monotonic() + SETTLE_SECONDS
        while True:
            time.sleep(1)
            running = self._watcher.running()
            seen = self._watcher.seen()
            observation = Observation(self._running, seen - self._seen, running)
            verdicts = judge_commit(self._deployed, self._wanted, plan, observation)
            if time.monotonic() > deadline or not any(verdict.kind in FINDINGS for verdict in verdicts):
                self._running = running
                self._seen = seen
                return verdicts

    def _run(self, *arguments, node=None, quiet=False):
        began = time.monotonic()
        done = (node or self._cluster[0]).cli(*arguments, seconds=SYNC_SECONDS + 60)
        print("$ stackd", *arguments, f"# exit code {done.code} after {time.monotonic() - began:.0f} s", file=self._log)
        print("" if quiet else done.out, done.err, sep="", end="", file=self._log, flush=True)
        return done

    def _require(self, *arguments, node=None):
        done = self._run(*arguments, node=node, quiet=True)
        assert done.code == 0, f"stackd {' '.join(map(str, arguments))}: {done.err}"
