"""The dashboard's wording of `stackd status`."""

from __future__ import annotations

import json

import msgspec
import pytest
from msgspec.structs import replace

from stackd.api.control.history import EntryStackView, HistoryEntryView
from stackd.api.control.revisions import CommitBuildView, RevisionView
from stackd.api.views import ChoiceView, ProblemView, ReasonView, SourceView
from stackd.manager import views
from stackd.manager.views.contained import placeholder
from stackd.web.cards import Cause, cards_of
from stackd.web.results import Verdict, verdict_of
from stackd.web.summary import summarize, with_summary
from tests.support.builders.engine import ToyCluster


def a_status(*problems):
    return replace(views.status_view(ToyCluster().view, leader="host1", version="1", looks={}), problems=problems)


def a_problem(kind, level="act", **fields):
    return ProblemView(level=level, kind=kind, subject="shop", what=kind, **fields)


def test_only_an_update_with_a_status_gets_a_summary():
    assert with_summary(b'{"tasks":[]}') == b'{"tasks":[]}'
    update = json.loads(with_summary(msgspec.json.encode({"clusters": [a_status()], "whole": True})))
    assert (update["whole"], update["summary"]["text"]) == (True, "Nothing is deployed yet")


def test_the_heading_counts_a_failure_once_and_before_decisions():
    failure = a_problem("stack-held", "know", failure="1-a")
    consequence = a_problem("failing", failure="1-a", is_consequence=True)
    summary = summarize(a_status(a_problem("approval"), failure, consequence))
    assert (summary.status, summary.text) == ("bad", "1 problem needs attention")
    assert [(card.status, len(card.consequences)) for card in summary.cards] == [("decision", 0), ("bad", 1)]


@pytest.mark.parametrize(
    ("problem", "actions"),
    [
        (a_problem("by-hand", is_ended_by_sync=True), ("sync",)),
        (a_problem("by-hand"), ()),
        (a_problem("failing"), ()),
        (a_problem("failing", follows_update=True), ("rollback",)),
        (a_problem("paused", rolls_back_stack=True), ("release", "resume")),
        (a_problem("unavailable", failure="1-a"), ("release",)),
    ],
)
def test_a_card_offers_the_actions_that_end_its_problem(problem, actions):
    assert summarize(a_status(problem)).cards[0].actions == actions


@pytest.mark.parametrize(
    ("problem", "causes", "hint"),
    [
        (a_problem("hazard").with_choices("a; or c", "b"), [Cause("", ("a; or c", "b"))], ""),
        (a_problem("hazard").with_choices("a", "b").with_remedies("c"), [Cause("")], "c"),
        (a_problem("hazard").with_choices("a"), [Cause("")], "a"),
    ],
)
def test_a_card_lists_the_choices_of_each_hazard(problem, causes, hint):
    (card,) = summarize(a_status(problem)).cards
    assert (list(card.causes), card.hint) == (causes, hint)


def test_the_card_of_a_skipped_stack_lists_its_own_reasons_with_their_choices():
    def error(stack, message, *choices, place=""):
        offered = tuple(ChoiceView(text=choice) for choice in choices)
        return ReasonView(kind="error", code="", source="main", stack=stack, message=message, place=place, choices=offered)

    reasons = (error("shop", "x (y); or z", "a", "b", place="shop.yaml:3"), error("shop", "w"), error("blog", "v"))
    status = a_status(a_problem("source", source="main", stack="shop"))
    (card,) = cards_of(replace(status, sources=(placeholder(SourceView, name="main", reasons=reasons),)))
    assert card.causes == (Cause("shop.yaml:3: x (y); or z", ("a", "b")), Cause("w"))


def test_each_revision_of_an_update_gets_a_verdict():
    update = with_summary(msgspec.json.encode({"revisions": [placeholder(RevisionView, id="1", result="rolled_back")]}))
    (revision,) = json.loads(update)["revisions"]
    assert (revision["id"], revision["verdict"]) == ("1", {"status": "warn", "text": "rolled back"})


@pytest.mark.parametrize(
    ("fields", "verdict"),
    [
        ({"state": "converged"}, Verdict("ok", "converged")),
        ({"state": "rolled_back", "earlier_state": "failed"}, Verdict("warn", "failed, then rolled back")),
        (
            {"state": "waiting", "stacks": (EntryStackView(stack="shop", state="converged"),)},
            Verdict("warn", "partly deployed"),
        ),
        ({"state": "waiting", "builds": (placeholder(CommitBuildView, state="building"),)}, Verdict("progress", "building")),
        ({"state": "overtaken", "builds": (placeholder(CommitBuildView, state="failed"),)}, Verdict("bad", "build failed")),
    ],
)
def test_a_verdict_has_the_words_of_the_history(fields, verdict):
    assert verdict_of(placeholder(HistoryEntryView, **fields)) == verdict
