"""The choice of the addresses to add to a name and to remove from it."""

import pytest

from stackd.base.time import HOUR, SECOND
from stackd.engine.state.values.entry_dns import EntryName, EntryRecord
from stackd.manager.ingress.entry_dns.decide import decide_edit
from stackd.manager.ingress.entry_dns.health import Address, Health

A, B, C, A6, B6 = "203.0.113.1", "203.0.113.2", "203.0.113.3", "2001:db8::1", "2001:db8::2"
FOREIGN = "198.51.100.1"

SERVING = Address("node", Health.SERVING, "", HOUR)
UNSURE = Address("node", Health.UNSURE, "")
DRAINED = Address("node", Health.DRAINED, "", HOUR)
FAILED = Address("node", Health.FAILED, "")


def decide(published, addresses, *, failures=0, is_listed=True):
    own = sorted({*published, *addresses} - {FOREIGN})
    records = tuple(EntryRecord(address=one, node="node", is_published=one in published, failures=failures) for one in own)
    row = EntryName(name="shop.example.com", records=records, others=(FOREIGN,) * (FOREIGN in published))
    edit = decide_edit(row, addresses, is_listed=is_listed)
    return [] if edit is None else [*(f"+{one}" for one in edit.add), *(f"-{one}" for one in edit.remove)]


CASES = {
    "working nodes are added": ([], {A: SERVING, A6: SERVING, B: FAILED, C: UNSURE}, [f"+{A6}", f"+{A}"]),
    "a failed node is removed": ([A, B], {A: FAILED, B: SERVING}, [f"-{A}"]),
    "a drained node is removed": ([A, B], {A: DRAINED, B: SERVING}, [f"-{A}"]),
    "a reconnecting node stays": ([A, B], {A: UNSURE, B: SERVING}, []),
    "all failed nodes stay": ([A, B], {A: FAILED, B: FAILED}, []),
    "a foreign address replaces no failed node": ([A, FOREIGN], {A: FAILED}, []),
    "the substitute is published first": ([A], {A: FAILED, B: SERVING}, [f"+{B}"]),
    "a drained node stays beside a reconnecting one": ([A, B], {A: DRAINED, B: UNSURE}, []),
    "a drained node outlasts a failed one": ([A, B], {A: DRAINED, B: FAILED}, [f"-{B}"]),
    "a drained node returns if no other works": ([B], {A: DRAINED, B: FAILED}, [f"+{A}"]),
    "an active node is preferred to a drained one": ([B], {A: DRAINED, B: FAILED, C: SERVING}, [f"+{C}"]),
    "the last AAAA record yields to an A record": ([A, A6, B], {A: FAILED, A6: FAILED, B: SERVING}, [f"-{A6}", f"-{A}"]),
    "the last A record stays beside AAAA": ([A, A6, B6], {A: FAILED, A6: FAILED, B6: SERVING}, [f"-{A6}"]),
    "an unlisted address is removed": ([A, B, FOREIGN], {B: FAILED}, [f"-{A}"]),
    "the last unlisted address stays": ([A, B], {}, [f"-{A}"]),
    "a foreign address replaces an unlisted one": ([A, B, FOREIGN], {}, [f"-{A}", f"-{B}"]),
}


@pytest.mark.parametrize("case", CASES)
def test_edit_follows_the_health_of_the_nodes(case):
    published, addresses, expected = CASES[case]
    assert decide(published, addresses) == expected


def test_name_that_is_no_longer_listed_keeps_only_its_best_address():
    addresses = {A: FAILED, B: SERVING, C: DRAINED, B6: SERVING}
    assert decide([A, B, C], addresses, is_listed=False) == [f"-{A}", f"-{C}"]


@pytest.mark.parametrize(("failures", "seconds"), [(0, 5), (1, 60), (2, 120), (3, 240), (50, 240)])
def test_node_returns_later_after_each_failure_unless_it_is_needed(failures, seconds):
    def edits(working_seconds, other):
        return decide([B], {A: SERVING._replace(working_ns=working_seconds * SECOND), B: other}, failures=failures)

    assert (edits(seconds - 1, SERVING), edits(seconds, SERVING)) == ([], [f"+{A}"])
    assert (edits(4, FAILED), edits(5, FAILED)) == ([], [f"+{A}"])
