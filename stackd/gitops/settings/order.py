"""The order of changes to stacks that need each other or go together, for sources and for `apply`. No I/O."""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import NamedTuple


class Relation(enum.Enum):
    """The reason why a stack waits for another, as the words that follow that one's name."""

    NEEDS = "which it needs"
    NEEDED_BY = "which needed it"
    TOGETHER = "with which it is deployed"
    USES = "which defines a network, config or secret that it uses"


class Edge(NamedTuple):
    """The wait of `stack` for `other`."""

    stack: str
    other: str
    relation: Relation = Relation.NEEDS

    @property
    def awaited(self) -> str:
        return f"{self.other}, {self.relation.value}"


def order_changes(
    ready: Set[str], stuck: Set[str], edges: Iterable[Edge], groups: Iterable[Set[str]], given: Sequence[Edge] = ()
) -> list[Edge]:
    """Return the waits of the `ready` changes, which have passed their other gates. The `stuck` ones haven't.

    Each of the `edges` leads to an unfinished change. A member of one of the `groups` waits while another is stuck or waits.
    So does the stack of a `given` edge, which can't go before the other. No wait closes a cycle, so a member that another
    one needs goes first, and a need against a `given` edge delays nothing.
    """
    graph: defaultdict[str, list[str]] = defaultdict(list)
    given = [edge for edge in given if edge.stack in ready]  # a stuck stack waits for something else first
    for edge in given:
        graph[edge.stack].append(edge.other)
    waits: dict[tuple[str, str], Edge] = {}

    def add(edge: Edge) -> bool:
        if edge.stack not in ready or (edge.stack, edge.other) in waits or find_path(graph, edge.other, edge.stack):
            return False
        graph[edge.stack].append(edge.other)
        waits[edge.stack, edge.other] = edge
        return True

    edges = [edge for edge in edges if edge.stack in ready]
    if _has_cycle((*given, *edges)):
        for edge in edges:
            add(edge)
    else:  # a search for each edge would take minutes in a dense graph
        for edge in edges:
            graph[edge.stack].append(edge.other)
            waits.setdefault((edge.stack, edge.other), edge)
    members = [sorted(group) for group in groups]
    has_grown = True
    while has_grown:
        waiting = {stack for stack, _ in waits}.union(stuck)
        following = [edge for edge in given if edge.stack not in waiting and edge.other in waiting]
        waits |= {(edge.stack, edge.other): edge for edge in following}
        has_grown = bool(following)
        for group in members:
            outward = (edge for edge in waits.values() if edge.relation is not Relation.TOGETHER or edge.other not in group)
            causes = {edge.stack for edge in outward}
            for cause in (stack for stack in group if stack in stuck or stack in causes):
                for stack in group:
                    has_grown |= add(Edge(stack, cause, Relation.TOGETHER))
    return list(waits.values())


def _has_cycle(edges: Iterable[Edge]) -> bool:
    graph: defaultdict[str, list[str]] = defaultdict(list)
    for edge in edges:
        graph[edge.stack].append(edge.other)
    return any(find_cycles(graph))


def find_cycles(graph: Mapping[str, Iterable[str]]) -> Iterator[tuple[str, ...]]:
    """Yield cycles, each with its first name at both ends. Without the first step of each, the graph would have none."""
    finished: set[str] = set()
    for start in graph:
        path = {} if start in finished else {start: iter(graph[start])}
        while path:
            last = next(reversed(path))
            following = next(path[last], None)
            if following is None:
                finished.add(path.popitem()[0])
            elif following in path:
                names = list(path)
                yield last, *names[names.index(following) :]
            elif following not in finished:
                path[following] = iter(graph.get(following, ()))


def find_path(graph: Mapping[str, Iterable[str]], start: str, end: str) -> tuple[str, ...]:
    """Return a shortest path with both its ends, or () if there is none."""
    paths: list[tuple[str, ...]] = [(start,)]
    seen = {start}
    for path in paths:
        if path[-1] == end:
            return path
        for following in graph.get(path[-1], ()):
            if following not in seen:
                seen.add(following)
                paths.append((*path, following))
    return ()
