"""A manager without a leader learns from its peers that the cluster was recovered without it."""

import asyncio

import pytest

from stackd.api.cluster import EpochResponse
from stackd.base.errors import StackdError
from stackd.daemon.roles.removal_watch import EPOCH_TIMEOUT_SECONDS, wait_excluded
from tests.support.simulator.loop import run

SILENT = None
REFUSAL = StackdError("api.access.denied", "not a manager of this cluster")


class PausedMember:
    """The manager `me` in epoch 1, with the peers `a` and `b`. `answers` are by address."""

    epoch = 1

    def __init__(self, a, b):
        self.known_addresses = {"me": "me:2378", "a": "a:2378", "b": "b:2378"}
        self.answers = {"a:2377": a, "b:2377": b}
        self.has_live_leader = False
        self.resumed_after = None

    def resume(self):
        if self.resumed_after is None:
            self.resumed_after = asyncio.get_running_loop().time() - self._began

    async def ask(self, address):
        answer = self.answers[address]
        if answer is SILENT:
            await asyncio.Event().wait()
        if isinstance(answer, StackdError):
            raise answer
        return answer

    def watch(self, after_seconds=0.0, change=lambda: None):
        """Return the survivor's address, or "" if the manager is still one after a minute."""
        found = [""]

        async def main():
            self._began = asyncio.get_running_loop().time()
            asyncio.get_running_loop().call_later(after_seconds, change)
            watching = asyncio.ensure_future(wait_excluded(self, "me", self.ask))
            await asyncio.wait([watching], timeout=60)
            if not watching.cancel():
                found[0] = watching.result()

        run(main())
        return found[0]


def answer(node, epoch, *, has_leader=False):
    return EpochResponse(node=node, epoch=epoch, has_leader=has_leader)


@pytest.mark.parametrize("other", [SILENT, REFUSAL, answer("b", 1), answer("b", 0, has_leader=True)])
def test_starting_manager_never_votes_if_a_peer_has_a_newer_epoch(other):
    member = PausedMember(answer("a", 2, has_leader=True), other)
    assert member.watch() == "a:2377"
    assert member.resumed_after is None


@pytest.mark.parametrize(
    ("a", "b", "delay"),
    [
        pytest.param(answer("a", 1), answer("b", 1), 0, id="all start together"),
        pytest.param(SILENT, answer("b", 1, has_leader=True), 0, id="a dead peer beside a leader"),
        pytest.param(SILENT, SILENT, EPOCH_TIMEOUT_SECONDS, id="nobody answers"),
        pytest.param(REFUSAL, REFUSAL, 0, id="the peers refuse"),
        pytest.param(answer("copy", 2, has_leader=True), answer("b", 1), 0, id="a restored copy at a peer's address"),
        pytest.param(answer("a", 2, has_leader=True), answer("b", 1, has_leader=True), 0, id="its own epoch has a leader"),
        pytest.param(answer("a", 0), answer("b", 0), 0, id="the peers are the former managers"),
    ],
)
def test_manager_stays_and_votes(a, b, delay):
    member = PausedMember(a, b)
    assert member.watch() == ""
    assert member.resumed_after == pytest.approx(delay, abs=0.01)


def test_waiting_manager_stops_when_the_survivor_becomes_reachable():
    member = PausedMember(SILENT, SILENT)
    assert member.watch(30, lambda: member.answers.update({"a:2377": answer("a", 2)})) == "a:2377"


def test_manager_that_finds_a_leader_while_it_asks_stays():
    member = PausedMember(answer("a", 2), SILENT)
    assert member.watch(EPOCH_TIMEOUT_SECONDS / 2, lambda: setattr(member, "has_live_leader", True)) == ""
