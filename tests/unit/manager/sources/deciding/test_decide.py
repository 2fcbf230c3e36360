"""Decisions from given facts, without an event loop."""

from __future__ import annotations

from dataclasses import replace

from stackd.base.time import HOUR
from stackd.engine.admit.commands.sources.lifecycle import UNAPPROVED
from stackd.engine.admit.inputs import DeployCommit, PutSource
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, Owner, SourceKind, WaitReason
from stackd.engine.state.values.pending_changes import SyncProgress
from stackd.gitops.settings.file import read_settings
from stackd.manager.deploy.staging import prepare
from stackd.manager.sources.commit import SourceCommit
from stackd.manager.sources.deciding.decide import decide
from stackd.manager.sources.deciding.decision import progress_after
from stackd.manager.sources.deciding.facts import Drafted, DraftStacks, Facts, FindProvenance, FindTouched, Provenance, Touched
from stackd.manager.sources.deciding.gates import Moment
from stackd.manager.sources.options import POLL, SyncOptions
from stackd.security.keys import KEY_BYTES, RootKey
from tests.support.builders.engine import ToyCluster
from tests.support.builders.sources import a_snapshot

KEY = RootKey(bytes(KEY_BYTES))
NO_FACTS = Facts(SyncProgress(), KEY)
WINDOW = 'windows: [{from: "02:00", to: "04:00"}]'
SNAPSHOT = a_snapshot("blog", "shop")


def all_facts():
    prepared = prepare([(stack.spec, Owner(source="main", file=stack.file)) for stack in SNAPSHOT.stacks], KEY)
    command = DeployCommit(label=SNAPSHOT.label, source="main", stacks=prepared.manifests, principal=SYSTEM)
    return replace(NO_FACTS, provenance=Provenance(), drafted=Drafted(command, prepared, prepared))


def decided(facts, settings=WINDOW, options=POLL, hour=1, **source_options):
    cluster = ToyCluster()
    cluster.submit(PutSource(source=Source(name="main", kind=SourceKind.GIT, location="x", **source_options), principal=SYSTEM))
    commit = SourceCommit("main", replace(SNAPSHOT, settings=read_settings(settings.encode())))
    result = decide(cluster.view, commit, facts, options, Moment(hour * HOUR, hour * HOUR))
    assert not cluster.view.stacks, "deciding has changed the state"
    return result


def test_stacks_are_drafted_only_for_a_commit_that_is_approved():
    assert isinstance(decided(NO_FACTS), FindProvenance)
    facts = replace(NO_FACTS, provenance=Provenance("content"))
    assert isinstance(decided(facts), DraftStacks)
    assert isinstance(decided(facts, needs_approval=True), FindTouched)
    unapproved = decided(replace(facts, touched=Touched(frozenset({"shop"}))), needs_approval=True)
    assert (unapproved.outcome.code, unapproved.verdict.waits[0].touched) == (UNAPPROVED, ("shop",))


def test_a_closed_gate_holds_only_its_own_stack():
    decision = decided(all_facts(), f"stacks: {{shop: {{{WINDOW}}}}}")
    assert (decision.outcome.command.stack_names, decision.outcome.command.left) == (("blog",), ("shop",))
    assert [(wait.stack, wait.reason, wait.until) for wait in decision.verdict.waits] == [("shop", WaitReason.WINDOW, 2 * HOUR)]


def test_a_plan_has_the_command_that_a_poll_submits_once_the_gates_are_open():
    plan = decided(all_facts(), options=SyncOptions(is_plan=True))
    assert plan.outcome.command == decided(all_facts(), hour=3).outcome.command
    assert plan.verdict == decided(all_facts()).verdict


def test_a_waiting_commit_needs_no_facts_until_its_window_opens():
    waiting = decided(all_facts())
    stored = replace(NO_FACTS, progress=progress_after(waiting, waiting.outcome))
    assert decided(stored).is_carried_out
    assert isinstance(decided(stored, hour=2), FindProvenance)
