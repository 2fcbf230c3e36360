"""The leader's loop for DNS records, from the cluster's state to the zone, the events and what users are told."""

from asyncio import sleep

import pytest

from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import IngressChanges, Rejected, RemoveNode, ReportClusterRestore, ReportCopies, UpdateCluster
from stackd.engine.state.values import HOST_SHUTDOWN, Availability, NodeState, Principal, PrincipalKind
from stackd.manager.ingress.entry_dns import records
from stackd.manager.views.routes.entry_dns import entry_name_views
from tests.support.builders.engine import TEST_USER
from tests.support.builders.entry_dns import FOREIGN, NAME, address, play

ONE, TWO, THREE = map(address, (1, 2, 3))


def test_dead_node_is_withdrawn_and_returns_after_a_minute():
    async def story(site):
        site.report(1)
        await sleep(9)
        assert site.published() == {TWO, THREE, FOREIGN}
        (shown,) = entry_name_views(site.view)
        assert (shown.records[0].published, shown.records[0].message) == (False, "the node is down")
        assert shown.other_addresses == (FOREIGN,)
        site.register(1)
        await sleep(59)
        assert (ONE in site.published(), site.node(1).dns_wait) == (False, f"adding it to {NAME}")
        await sleep(5)
        assert (ONE in site.published(), site.node(1).dns_wait) == (True, "")
        assert site.events()[0] == f"dns.adopted: the A record {ONE} of node1 exists, and now follows its node"
        assert site.events()[3:] == [
            f"dns.removed: the A record {ONE} of node1 was removed: the node is down",
            f"dns.added: the A record {ONE} of node1 was added",
        ]

    play(story, existing=(ONE, FOREIGN))


def test_silent_daemon_keeps_its_address_for_five_minutes_while_its_host_answers():
    async def story(site):
        site.report(1, NodeState.DISCONNECTED)
        await sleep(70)
        site.report(1)
        await sleep(2)
        site.report(1, host_answers=True)
        await sleep(295)
        assert site.provider.changes == []
        await sleep(10)
        assert site.published() == {TWO, THREE}

    play(story)


@pytest.mark.parametrize(
    ("described", "seconds"), [({"trouble": HOST_SHUTDOWN}, 0), ({"is_proxy_down": True}, 15), ({"features": ()}, 15)]
)
def test_node_that_reports_that_it_cannot_serve_is_withdrawn(described, seconds):
    async def story(site):
        site.register(1, **described)
        await sleep(seconds)
        assert site.provider.changes == []
        await sleep(4)
        assert site.published() == {TWO, THREE}

    play(story)


def test_changes_of_leader_edit_and_store_nothing_and_an_idle_leader_rarely_asks():
    async def story(site):
        stored = site.view.cluster
        for _ in range(10):
            await site.elect()
        site.calls = 0
        await sleep(1300)
        assert (site.provider.changes, site.view.cluster) == ([], stored)
        assert site.calls <= 3

    play(story)


def test_flapping_node_stays_out():
    async def story(site):
        for _ in range(10):
            site.report(1)
            await sleep(20)
            site.register(1)
            await sleep(100)
        assert [change[0] for change in site.provider.changes] == ["remove", "add", "remove"]

    play(story)


def test_leader_without_a_quorum_edits_nothing():
    async def story(site):
        site.report(1)
        site.has_quorum = False
        await sleep(600)
        assert site.provider.changes == []
        site.has_quorum = True
        await sleep(20)
        assert site.published() == {TWO, THREE}

    play(story)


def test_new_leader_waits_for_the_edit_of_the_former_one():
    async def story(site):
        site.edit_seconds = 40
        site.update(1, availability=Availability.DRAIN)
        await sleep(5)  # the removal of node1 is under way
        site.edit_seconds = 1
        site.update(1, availability=Availability.ACTIVE)
        site.update(2, availability=Availability.DRAIN)
        await site.elect()
        await sleep(30)
        assert site.provider.changes == []
        await sleep(40)
        assert [sorted(change[3]) for change in site.provider.changes] == [[TWO], [ONE, TWO], [ONE]]

    play(story, nodes=2)


def test_next_leader_removes_what_was_taken_off_the_lists():
    async def story(site):
        site.outage = "503"
        site.submit(RemoveNode(id="node1", principal=TEST_USER, force=True))
        site.label(2, "2001:DB8::2")
        site.label(3, THREE, entry="off")
        await sleep(5)
        site.outage = ""
        await site.elect()
        await sleep(15)
        assert site.published() == {"2001:db8::2", FOREIGN}
        assert f"dns.removed: the A record {ONE} of node1 was removed: it is no longer listed" in site.events()
        site.list_names(remove=(NAME,))
        await sleep(5)
        assert (site.published(), site.view.cluster.entry_names, site.problems()) == ({FOREIGN}, (), [])

    play(story, existing=(FOREIGN,))


def test_last_address_stays_and_is_announced():
    async def story(site):
        site.label(1, "")
        await sleep(5)
        (problem,) = site.problems()
        assert problem.why.startswith(f"{ONE} is no longer listed, and stays")
        site.list_names(remove=(NAME,))
        await sleep(5)
        assert (site.published(), site.problems()) == ({ONE}, [])
        assert site.events()[-1].startswith(f"dns.released: the A record {ONE} of node1 stays until you delete it")

    play(story, nodes=1)


def test_record_that_was_deleted_by_hand_returns():
    async def story(site):
        site.provider.zone[NAME].remove(ONE)
        await sleep(600)
        assert ONE in site.published()
        assert site.events()[-2] == f"dns.removed: the A record {ONE} of node1 has disappeared"

    play(story)


def test_drain_waits_for_the_withdrawal_and_the_ttl():
    async def story(site):
        site.update(1, availability=Availability.DRAIN)
        assert site.node(1).dns_wait == f"withdrawing it from {NAME}"
        await sleep(60)
        assert (site.published(), "TTL" in site.node(1).dns_wait) == ({TWO}, True)
        await sleep(4)
        assert (site.node(1).dns_wait, site.node(1).dns_warning) == ("", "")
        site.update(2, availability=Availability.DRAIN)
        assert (site.node(2).dns_wait, "no other entry node" in site.node(2).dns_warning) == ("", True)

    play(story, nodes=2)


def test_drain_warns_of_a_long_ttl_after_five_minutes():
    async def story(site):
        site.provider.ttl = 3600
        site.update(1, availability=Availability.DRAIN)
        await sleep(305)
        assert (site.node(1).dns_wait, "TTL is 3600 s" in site.node(1).dns_warning) == ("", True)

    play(story)


def test_failing_provider_becomes_a_problem_and_ends_the_wait_of_a_drain():
    async def story(site):
        site.outage = "403 Forbidden"
        site.calls = 0
        site.update(1, availability=Availability.DRAIN)
        await sleep(55)
        assert (site.problems(), bool(site.node(1).dns_wait)) == ([], True)
        await sleep(10)
        assert [problem.why for problem in site.problems()] == ["403 Forbidden"]
        assert (site.node(1).dns_wait, site.node(1).dns_warning) == ("", f"{NAME} may still point at node1: 403 Forbidden")
        await sleep(600)
        assert site.calls < 20
        assert site.events().count("dns.failed: 403 Forbidden") == 1
        site.outage = ""
        await sleep(65)
        assert (site.published(), site.problems()) == ({TWO, THREE}, [])

    play(story)


@pytest.mark.parametrize(("has_provider", "seconds"), [(True, 700), (False, 5)])
def test_cleanup_that_cannot_succeed_is_given_up_with_events(monkeypatch, has_provider, seconds):
    monkeypatch.setattr(records, "CLEANUP_TIME", 10 * MINUTE)

    async def story(site):
        site.outage = "no such zone"
        site.has_provider = has_provider
        site.list_names(remove=(NAME,))
        await sleep(seconds)
        assert site.view.cluster.entry_names == ()
        assert site.events()[-1] == f"dns.released: the A record {ONE} of node1 stays until you delete it: no such zone"

    play(story, nodes=1)


def test_address_of_a_reinstalled_server_follows_its_new_node():
    async def story(site):
        site.label(3, ONE)
        site.report(1)
        await sleep(60)
        assert site.published() == {ONE, TWO}

    play(story)


async def restore(site):
    """Continue as a restored cluster, in which the nodes of the backup are down, and node4 is the new entry node."""
    site.submit(ReportClusterRestore())
    for number in (1, 2, 3):
        site.report(number)
    site.register(4)
    site.submit(ReportCopies(node_id="node4", found=()))
    site.label(4, address(4))
    await site.elect()
    site.calls = 0


def test_restored_cluster_leaves_the_zone_alone_until_the_hint_is_followed():
    async def story(site):
        await restore(site)
        for number in (1, 2, 3):
            site.submit(RemoveNode(id=f"node{number}", principal=TEST_USER, force=True))
        await sleep(700)
        assert site.calls == 0
        (problem,) = site.problems()
        assert f"`stackd cluster update --entry-dns-add {NAME}`" in problem.next
        site.list_names(NAME)
        await sleep(15)
        assert (site.published(), site.problems()) == ({address(4)}, [])
        site.submit(ReportClusterRestore())
        assert [problem.what for problem in site.problems()] == [f"the DNS records of {NAME} are waiting for a decision"]

    play(story)


def test_restored_cluster_keeps_the_records_once_a_node_of_the_backup_reports():
    async def story(site):
        await restore(site)
        site.submit(ReportCopies(node_id="node2", found=()))
        site.register(2)
        await sleep(20)
        assert (site.published(), site.problems()) == ({TWO, address(4)}, [])

    play(story)


def test_neither_a_cluster_file_nor_another_name_claims_the_records_of_the_original():
    async def story(site):
        await restore(site)
        declared = IngressChanges(entry_dns_add=(NAME, "new.example.com"), entry_dns_remove=(NAME,))
        site.submit(UpdateCluster(principal=Principal(kind=PrincipalKind.SOURCE, name="ops"), ingress=declared))
        site.list_names("drill.example.com")
        await sleep(60)
        assert [change[:3] for change in site.provider.changes] == [("add", "drill.example.com", address(4))]
        assert [problem.subject for problem in site.problems()] == ["new.example.com", NAME]

    play(story)


def test_restored_cluster_forgets_a_name_without_removing_its_records():
    async def story(site):
        await restore(site)
        site.list_names(remove=(NAME,))
        await sleep(5)
        assert (site.calls, site.view.cluster.entry_names, site.problems()) == (0, (), [])
        assert site.events()[-1].startswith(f"dns.released: the A record {THREE} of node3 stays until you delete it")

    play(story)


def test_drain_in_a_restored_cluster_warns_instead_of_waiting():
    async def story(site):
        await restore(site)
        assert site.node(4).dns_wait == ""
        site.update(4, availability=Availability.DRAIN)
        assert (site.node(4).dns_wait, "since the restore" in site.node(4).dns_warning) == ("", True)

    play(story)


def test_bad_names_and_addresses_are_refused():
    async def story(site):
        stored = site.view.cluster, site.view.nodes.get("node1")
        names = ["https://a.example.com", "localhost", "*.com", "203.0.113.7", ""]
        addresses = ["a.example.com", "203.0.113.7/24", "127.0.0.1", "0.0.0.0", "fe80::1", "::ffff:203.0.113.7", "224.0.0.1"]
        replies = [
            *map(site.list_names, names),
            site.list_names(*(f"n{number}.example.com" for number in range(16))),
            site.list_names(remove=("other.example.com",)),
            *(site.label(1, text) for text in (*addresses, ",".join(map(address, range(1, 6))))),
        ]
        assert [reply for reply in replies if not isinstance(reply, Rejected)] == []
        assert (site.view.cluster, site.view.nodes.get("node1")) == stored

    play(story)
