from __future__ import annotations

import dataclasses

from stackd.base.errors import Problem
from stackd.gitops.settings import read_settings
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sync import SyncDecision, decide
from tests.support.builders.sources import a_snapshot


def owned(*names: str) -> dict[str, str]:
    return {name: f"{name}.yaml" for name in names}


def test_gitops_sync_deploys_the_stacks_in_the_repository() -> None:
    assert decide(owned(), a_snapshot("a", "b")) == SyncDecision(deploy=True)


def test_gitops_sync_removes_a_stack_that_was_deleted_from_the_repository() -> None:
    assert decide(owned("a", "b"), a_snapshot("a")) == SyncDecision(deploy=True, prune=("b",))


def test_sync_neither_deploys_nor_prunes_while_a_file_has_an_error() -> None:
    broken = SourceSnapshot(label="x", stacks=a_snapshot("a").stacks, problems=(Problem("spec.yaml.syntax", "no YAML"),))
    assert decide(owned("a", "b"), broken, approve_prune=True) == SyncDecision(deploy=False)


def test_sync_needs_approval_to_prune_when_the_repository_has_no_stacks_left() -> None:
    decision = decide(owned("a"), a_snapshot())
    assert (decision.deploy, decision.prune, decision.held) == (False, (), ("a",))
    assert decision.reason == "the source no longer contains any stacks"


def test_sync_needs_approval_to_prune_more_than_half_the_stacks_but_deploys_the_rest() -> None:
    decision = decide(owned("a", "b", "c"), a_snapshot("a"))
    assert (decision.deploy, decision.prune, decision.held) == (True, (), ("b", "c"))
    assert decision.reason == "2 of 3 stacks were removed from the source at once"


def test_sync_prunes_exactly_half_the_stacks_without_approval() -> None:
    assert decide(owned("a", "b", "c", "d"), a_snapshot("a", "b")).prune == ("c", "d")


def test_renaming_the_only_stack_in_a_repository_replaces_it_without_approval() -> None:
    assert decide(owned("a"), a_snapshot("b")) == SyncDecision(deploy=True, prune=("a",))


def test_approve_prune_removes_the_stacks_that_awaited_approval() -> None:
    assert decide(owned("a", "b", "c"), a_snapshot("a"), approve_prune=True) == SyncDecision(deploy=True, prune=("b", "c"))
    assert decide(owned("a"), a_snapshot(), approve_prune=True) == SyncDecision(deploy=True, prune=("a",))


def test_gitops_sync_does_nothing_if_the_repository_has_no_stacks_and_none_are_deployed() -> None:
    assert decide(owned(), a_snapshot()) == SyncDecision(deploy=False)


def test_sync_needs_approval_to_prune_after_the_repository_location_changed():
    held = decide(owned("a", "b", "c"), a_snapshot("a", "b"), has_moved=True)
    assert (held.prune, held.held, held.reason) == ((), ("c",), "the source's location, environment or suffix has changed")
    assert decide(owned("a", "b", "c"), a_snapshot("a", "b"), has_moved=True, approve_prune=True).prune == ("c",)


def with_settings(text: str, *names: str) -> SourceSnapshot:
    return dataclasses.replace(a_snapshot(*names), settings=read_settings(text.encode()))


def test_prune_limit_caps_the_stacks_pruned_at_once() -> None:
    four = owned("a", "b", "c", "d")
    assert decide(four, with_settings("prune_limit: 3", "a")).prune == ("b", "c", "d")
    held = decide(four, with_settings("prune_limit: 1", "a", "b"))
    assert (held.prune, held.held, held.deploy) == ((), ("c", "d"), True)
    assert "prune_limit is 1" in held.reason
    assert decide(four, with_settings("prune_limit: 0", "a", "b", "c")).held == ("d",)
    assert decide(four, with_settings("prune_limit: 9")).held == ("a", "b", "c", "d"), "an empty source is still a mistake"


def test_prune_manual_setting_makes_the_removal_of_a_stack_wait_for_approval() -> None:
    gone = decide(owned("a", "b", "c"), with_settings("stacks: {b: {prune: manual}}", "a"), approve_prune=True)
    assert gone.prune == ("b", "c")
    held = decide(owned("a", "b", "c", "d"), with_settings("stacks: {b: {prune: manual}}", "a", "d"))
    assert (held.prune, held.held) == (("c",), ("b",))
