from __future__ import annotations

import dataclasses

from stackd.base.errors import Problem
from stackd.gitops.settings import read_settings
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sync import SyncDecision, decide
from tests.support.builders.sources import a_snapshot


def owned(*names: str) -> dict[str, str]:
    return {name: f"{name}.yaml" for name in names}


def test_what_the_source_holds_is_deployed() -> None:
    assert decide(owned(), a_snapshot("a", "b")) == SyncDecision(deploy=True)


def test_a_stack_that_is_gone_is_pruned() -> None:
    assert decide(owned("a", "b"), a_snapshot("a")) == SyncDecision(deploy=True, prune=("b",))


def test_nothing_is_pruned_or_deployed_while_a_file_has_an_error() -> None:
    broken = SourceSnapshot(label="x", stacks=a_snapshot("a").stacks, problems=(Problem("spec.yaml.syntax", "no YAML"),))
    assert decide(owned("a", "b"), broken, approve_prune=True) == SyncDecision(deploy=False)


def test_a_source_that_suddenly_matches_nothing_loses_nothing() -> None:
    decision = decide(owned("a"), a_snapshot())
    assert (decision.deploy, decision.prune, decision.held) == (False, (), ("a",))
    assert decision.reason == "the source suddenly holds no stack at all"


def test_losing_more_than_half_is_held_back_while_the_rest_is_deployed() -> None:
    decision = decide(owned("a", "b", "c"), a_snapshot("a"))
    assert (decision.deploy, decision.prune, decision.held) == (True, (), ("b", "c"))
    assert decision.reason == "the source has lost 2 of 3 stacks at once"


def test_losing_half_is_pruned() -> None:
    assert decide(owned("a", "b", "c", "d"), a_snapshot("a", "b")).prune == ("c", "d")


def test_a_renamed_single_stack_is_replaced() -> None:
    assert decide(owned("a"), a_snapshot("b")) == SyncDecision(deploy=True, prune=("a",))


def test_an_approval_lets_what_was_held_go_ahead() -> None:
    assert decide(owned("a", "b", "c"), a_snapshot("a"), approve_prune=True) == SyncDecision(deploy=True, prune=("b", "c"))
    assert decide(owned("a"), a_snapshot(), approve_prune=True) == SyncDecision(deploy=True, prune=("a",))


def test_an_empty_source_that_owns_nothing_asks_for_nothing() -> None:
    assert decide(owned(), a_snapshot()) == SyncDecision(deploy=False)


def test_what_a_source_lacks_that_leads_to_another_place_is_held_until_somebody_approves():
    held = decide(owned("a", "b", "c"), a_snapshot("a", "b"), has_moved=True)
    assert (held.prune, held.held, held.reason) == ((), ("c",), "the source leads to another place than before")
    assert decide(owned("a", "b", "c"), a_snapshot("a", "b"), has_moved=True, approve_prune=True).prune == ("c",)


def with_settings(text: str, *names: str) -> SourceSnapshot:
    return dataclasses.replace(a_snapshot(*names), settings=read_settings(text.encode()))


def test_settings_say_how_many_stacks_may_go_at_once() -> None:
    four = owned("a", "b", "c", "d")
    assert decide(four, with_settings("prune_limit: 3", "a")).prune == ("b", "c", "d")
    held = decide(four, with_settings("prune_limit: 1", "a", "b"))
    assert (held.prune, held.held, held.deploy) == ((), ("c", "d"), True)
    assert "its settings let 1 go at once" in held.reason
    assert decide(four, with_settings("prune_limit: 0", "a", "b", "c")).held == ("d",)
    assert decide(four, with_settings("prune_limit: 9")).held == ("a", "b", "c", "d"), "an empty source is still a mistake"


def test_settings_can_keep_single_stacks_from_going() -> None:
    gone = decide(owned("a", "b", "c"), with_settings("stacks: {b: {prune: manual}}", "a"), approve_prune=True)
    assert gone.prune == ("b", "c")
    held = decide(owned("a", "b", "c", "d"), with_settings("stacks: {b: {prune: manual}}", "a", "d"))
    assert (held.prune, held.held) == (("c",), ("b",))
