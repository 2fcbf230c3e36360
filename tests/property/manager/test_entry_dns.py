"""Seeded histories of nodes, admins, leaders and a provider: DNS records stay safe, and end up on the working nodes."""

import random
from asyncio import sleep

import pytest

from stackd.engine.admit.inputs import RemoveNode
from stackd.engine.state.routes.entry_dns import listed_names
from stackd.engine.state.values import HOST_SHUTDOWN, Availability, NodeState
from stackd.ingress.address_records import kind_of
from tests.support.builders.engine import TEST_USER
from tests.support.builders.entry_dns import FOREIGN, NAME, address, play

pytestmark = pytest.mark.slow

NODES = (1, 2, 3)


async def disturb(site, rng):
    number = rng.choice(NODES)
    match rng.randrange(13):
        case 0 | 1:
            site.register(number)
        case 2:
            site.report(number, host_answers=rng.random() < 0.3)
        case 3:
            site.report(number, NodeState.DISCONNECTED)
        case 4:
            site.register(number, **rng.choice(({"is_proxy_down": True}, {"trouble": HOST_SHUTDOWN})))
        case 5:
            site.update(number, availability=rng.choice(list(Availability)))
        case 6:
            choices = address(rng.randint(1, 5)), f"2001:db8::{number}"
            site.label(number, ",".join(rng.sample(choices, rng.randint(0, 2))), rng.choice(("on", "on", "off")))
        case 7:
            site.submit(RemoveNode(id=f"node{number}", principal=TEST_USER, force=True))
        case 8:
            await site.elect()
        case 9:
            site.outage = rng.choice(("", "", "503"))
            site.loses_answers = rng.random() < 0.3
        case 10:
            site.edit_seconds = rng.choice((1, 10, 44))
        case 11:
            await lose_quorum(site)
        case _ if NAME in listed_names(site.view) and rng.random() < 0.3:
            site.list_names(remove=(NAME,))
        case _:
            site.list_names(NAME)


async def lose_quorum(site):
    site.has_quorum = False
    await sleep(45)  # an edit that was agreed may finish
    changes = len(site.provider.changes)
    await sleep(100)
    assert len(site.provider.changes) == changes
    site.has_quorum = True


@pytest.mark.parametrize("seed", [*range(10), *(pytest.param(seed, marks=pytest.mark.long) for seed in range(10, 200))])
def test_records_stay_safe_and_converge(seed):
    rng = random.Random(seed)
    foreign = {FOREIGN} if seed % 2 else set()

    async def story(site):
        for _ in range(60):
            await disturb(site, rng)
            await sleep(rng.choice((0, 1.5, 7, 20, 70)))

        site.outage = ""
        site.loses_answers = False
        site.edit_seconds = 1
        await sleep(200)
        released = {event.split()[4] for event in site.events() if event.startswith("dns.released")}
        site.list_names(NAME)
        for number in NODES:
            site.register(number)
            site.update(number, availability=Availability.ACTIVE)
            site.label(number, address(number))
        site.report(3)
        await sleep(320)
        assert site.published() - released <= {address(1), address(2), *foreign}
        assert site.published() >= {address(1), address(2), *foreign}
        assert (address(3) in site.published(), site.problems()) == (False, [])

        changes = list(site.provider.changes)
        await site.elect()
        await sleep(700)
        assert site.provider.changes == changes
        for _, _, _, left in changes:
            assert foreign <= left
            assert "A" in map(kind_of, left)

    play(story, existing=foreign)
