"""The limit of `needs`, and the cost of its cycles and its order in large graphs."""

import pytest

from stackd.gitops.settings import order
from stackd.gitops.settings.order import Edge, find_cycles, order_changes
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.load import parse
from stackd.spec.schema_check import mismatches


def problems_with(count):
    names = ", ".join(f"s{number}" for number in range(count))
    root = parse(f"stacks: {{shop: {{needs: [{names}]}}}}".encode(), ".stackd.yaml", Problems())
    return [problem.message for problem in mismatches("settings", root)]


def test_a_stack_can_need_a_thousand_others():
    assert problems_with(1000) == []
    assert problems_with(1001) == ["stacks.shop.needs has 1,001 entries, but can have at most 1,000"]


@pytest.mark.parametrize(
    ("graph", "cycles"),
    [
        ({"a": "bc", "b": "d", "c": "d"}, []),
        ({"a": "a"}, ["aa"]),
        ({"a": "b", "b": "c", "c": "ab", "d": "a"}, ["cabc", "cbc"]),
    ],
)
def test_each_need_that_closes_a_cycle_is_found(graph, cycles):
    assert list(map("".join, find_cycles(graph))) == cycles


def test_a_long_chain_needs_no_recursion():
    assert not any(find_cycles({str(number): [str(number + 1)] for number in range(5000)}))


def test_a_dense_graph_is_ordered_without_a_search_for_each_need(monkeypatch):
    monkeypatch.delattr(order, "find_path")
    names = [f"s{number}" for number in range(100)]
    edges = [Edge(stack, other) for index, stack in enumerate(names) for other in names[:index]]
    assert order_changes(set(names), set(), edges, ()) == edges
