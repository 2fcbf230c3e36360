from __future__ import annotations

import dataclasses

from stackd.base.errors import Problem
from stackd.gitops.settings.file import read_settings
from stackd.gitops.snapshot import BrokenStack, SourceSnapshot
from stackd.manager.deploy.removals import Removals, choose_removals, with_refused_stacks
from tests.support.builders.sources import a_snapshot


def owned(*names: str) -> dict[str, str]:
    return {name: f"{name}.yaml" for name in names}


def test_new_stacks_remove_nothing() -> None:
    assert choose_removals(owned(), a_snapshot("a", "b")) == Removals()


def test_gitops_sync_removes_a_stack_that_was_deleted_from_the_repository() -> None:
    assert choose_removals(owned("a", "b"), a_snapshot("a")) == Removals(prune=("b",))


def test_sync_prunes_nothing_while_a_file_has_an_error() -> None:
    broken = SourceSnapshot(label="x", stacks=a_snapshot("a").stacks, problems=(Problem("spec.yaml.syntax", "no YAML"),))
    assert choose_removals(owned("a", "b"), broken, approved={"a", "b", "c"}) == Removals()


def test_sync_needs_approval_to_prune_when_the_repository_has_no_stacks_left() -> None:
    decision = choose_removals(owned("a"), a_snapshot())
    assert (decision.prune, decision.held) == ((), ("a",))
    assert decision.reason == "the source no longer contains any stacks"


def test_sync_needs_approval_to_prune_more_than_half_the_stacks() -> None:
    decision = choose_removals(owned("a", "b", "c"), a_snapshot("a"))
    assert (decision.prune, decision.held) == ((), ("b", "c"))
    assert decision.reason == "2 of 3 stacks were removed from the source at once"


def test_sync_prunes_exactly_half_the_stacks_without_approval() -> None:
    assert choose_removals(owned("a", "b", "c", "d"), a_snapshot("a", "b")).prune == ("c", "d")


def test_renaming_the_only_stack_in_a_repository_replaces_it_without_approval() -> None:
    assert choose_removals(owned("a"), a_snapshot("b")) == Removals(prune=("a",))


def test_approve_prune_removes_the_stacks_that_awaited_approval() -> None:
    assert choose_removals(owned("a", "b", "c"), a_snapshot("a"), approved={"a", "b", "c"}).prune == ("b", "c")
    assert choose_removals(owned("a"), a_snapshot(), approved={"a", "b", "c"}).prune == ("a",)


def test_a_broken_new_file_holds_the_removal_that_follows_the_grace_period_of_a_directory() -> None:
    broken = (BrokenStack("store.yaml", "store", Problem("spec.key.unknown", "unknown key")),)
    after = dataclasses.replace(a_snapshot("blog"), broken=broken)
    during = dataclasses.replace(a_snapshot("blog", "shop"), broken=broken, without_grace=lambda: after)
    stacks = owned("blog", "shop")
    earlier = with_refused_stacks(Removals(), (), stacks, during).refused
    assert with_refused_stacks(choose_removals(stacks, after), earlier, stacks, after).held == ("shop",)


def test_gitops_sync_does_nothing_if_the_repository_has_no_stacks_and_none_are_deployed() -> None:
    assert choose_removals(owned(), a_snapshot()) == Removals()


def test_sync_needs_approval_to_prune_after_the_repository_location_changed():
    held = choose_removals(owned("a", "b", "c"), a_snapshot("a", "b"), has_moved=True)
    assert (held.prune, held.held, held.reason) == ((), ("c",), "the source's location, environment or suffix has changed")
    assert choose_removals(owned("a", "b", "c"), a_snapshot("a", "b"), has_moved=True, approved={"a", "b", "c"}).prune == ("c",)


def with_settings(text: str, *names: str) -> SourceSnapshot:
    return dataclasses.replace(a_snapshot(*names), settings=read_settings(text.encode()))


def test_prune_limit_caps_the_stacks_pruned_at_once() -> None:
    four = owned("a", "b", "c", "d")
    assert choose_removals(four, with_settings("prune_limit: 3", "a")).prune == ("b", "c", "d")
    held = choose_removals(four, with_settings("prune_limit: 1", "a", "b"))
    assert (held.prune, held.held) == ((), ("c", "d"))
    assert "prune_limit is 1" in held.reason
    assert choose_removals(four, with_settings("prune_limit: 0", "a", "b", "c")).held == ("d",)
    assert choose_removals(four, with_settings("prune_limit: 9")).held == ("a", "b", "c", "d"), (
        "an empty source is still a mistake"
    )


def test_prune_manual_setting_makes_the_removal_of_a_stack_wait_for_approval() -> None:
    gone = choose_removals(owned("a", "b", "c"), with_settings("stacks: {b: {prune: manual}}", "a"), approved={"a", "b", "c"})
    assert gone.prune == ("b", "c")
    held = choose_removals(owned("a", "b", "c", "d"), with_settings("stacks: {b: {prune: manual}}", "a", "d"))
    assert (held.prune, held.held) == (("c",), ("b",))


def test_an_approved_removal_lets_no_other_one_pass() -> None:
    removals = choose_removals(owned("a", "b", "c"), a_snapshot("a"), approved={"b"})
    assert (removals.prune, removals.held) == (("b",), ("c",))
