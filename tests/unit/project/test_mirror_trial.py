"""The parts of the mirrors' trial that judge and resume it, which need no virtual machine."""

import json
from collections import Counter

from tests.vm.mirrors.__main__ import plan_faults, read_passed
from tests.vm.mirrors.client import Commit, Ledger, find_overlap
from tests.vm.mirrors.faults import FAULTS


def a_commit(node, sent_at, confirmed_at, started_at=0):
    return Commit(sent_at, node, started_at, sent_at, confirmed_at)


def test_an_old_primary_that_takes_a_commit_after_the_new_one_is_an_overlap():
    new = a_commit("node2", 3, 4)
    assert find_overlap([a_commit("node1", 1, 2), new, a_commit("node1", 5, 6)]) == new


def test_a_late_answer_to_a_commit_from_before_the_takeover_is_no_overlap():
    commits = [a_commit("node1", 1, 2), a_commit("node2", 4, 5), a_commit("node1", 3, 6), a_commit("node2", 7, 8)]
    assert find_overlap(commits) is None


def test_a_service_that_returns_to_its_first_node_is_no_overlap():
    assert find_overlap([a_commit("node1", 1, 2), a_commit("node2", 3, 4), a_commit("node1", 6, 7, started_at=5)]) is None


def test_a_later_call_reads_the_commits_of_an_earlier_one(tmp_path):
    commit = a_commit("node1", 1, 2)
    Ledger(tmp_path / "ledger").add(commit)
    assert Ledger(tmp_path / "ledger").commits == [commit]


def test_a_longer_plan_continues_a_shorter_one_and_has_every_fault_twice():
    plan = plan_faults(seed=1, count=50)
    assert plan[:10] == plan_faults(seed=1, count=10) != plan_faults(seed=2, count=10)
    assert min(Counter(plan)[fault] for fault in FAULTS) == 2


def test_only_the_cases_without_an_error_count_as_passed(tmp_path):
    results = [{"case": "first", "error": ""}, {"case": "second", "error": "AssertionError()"}]
    (tmp_path / "record").write_text("".join(f"{json.dumps(result)}\n" for result in results))
    assert list(read_passed(tmp_path / "record")) == ["first"]
