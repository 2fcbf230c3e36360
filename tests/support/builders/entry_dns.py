"""The leader's loop for DNS records on a toy cluster, in virtual time, with a provider that keeps its zone in memory."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from contextlib import suppress

from msgspec.structs import replace

from stackd import __version__
from stackd.api.agent.networks import INGRESS_FEATURE
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import FullPass, IngressChanges, RegisterNode, ReportNode, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL, PUBLIC_ADDRESS_LABEL
from stackd.engine.state.values import NodeState
from stackd.ingress.address_records import RecordError, edit_addresses, kind_of, read_addresses
from stackd.ingress.dns_hook import HookFailed
from stackd.manager.core.reply import accepted
from stackd.manager.ingress.entry_dns.controller import EntryDnsKeeper
from stackd.manager.views.nodes.listing import node_view
from stackd.manager.views.routes.entry_dns import entry_dns_problems
from stackd.raft.consensus import NotLeader
from tests.support.builders.engine import START, TEST_USER, ToyCluster, a_description, a_node
from tests.support.simulator import loop

NAME = "shop.example.com"
FOREIGN = "198.51.100.1"
CALL_SECONDS = 1.0


def address(number):
    return f"203.0.113.{number}"


class MemoryProvider:
    """The methods of a provider of dns-lexicon. `changes` has each change, with the addresses that it left."""

    def __init__(self):
        self.zone = defaultdict(set)
        self.changes = []
        self.ttl = 60

    def list_records(self, rtype, name):
        return [{"content": content, "ttl": self.ttl} for content in self.zone[name] if kind_of(content) == rtype]

    def create_record(self, rtype, name, content):
        self.zone[name].add(content)
        self.changes.append(("add", name, content, frozenset(self.zone[name])))
        return True

    def delete_record(self, *, rtype, name, content):
        self.zone[name].remove(content)
        self.changes.append(("remove", name, content, frozenset(self.zone[name])))
        return True


class Site:
    """Entry nodes with one address each. It is both the writer and the zones of the leader's loop."""

    def __init__(self, nodes):
        self.cluster = ToyCluster(0, checked=False)
        self.provider = MemoryProvider()
        self.has_provider = True
        self.has_quorum = True
        self.outage = ""
        self.loses_answers = False
        self.edit_seconds = CALL_SECONDS
        self.calls = 0
        self._keeper = EntryDnsKeeper(self, self)
        self._term = None
        for number in range(1, nodes + 1):
            self.register(number)
            self.label(number, address(number))

    # The writer.

    @property
    def view(self):
        return self.cluster.view

    def deadline_time(self):
        return START + int(asyncio.get_running_loop().time() * SECOND)

    async def execute(self, given):
        if not self.has_quorum:
            raise NotLeader
        accepted(self.submit(given))

    def submit(self, given):
        self.cluster.now = self.deadline_time()
        entries = self.cluster.entries
        reply = self.cluster.submit(given)
        for changes in self.cluster.history[entries:]:
            self._keeper.controller.notice(changes)
        return reply

    # The zones.

    async def read(self, name):
        return await self._call(CALL_SECONDS, lambda: read_addresses(self.provider, name, 60))

    async def edit(self, name, edit, deadline):
        # Like a child process, the call outlives a leader that is killed.
        call = asyncio.create_task(self._call(self.edit_seconds, lambda: edit_addresses(self.provider, name, 60, edit)))
        call.add_done_callback(lambda done: done.cancelled() or done.exception())
        await asyncio.wait([call])
        listing = call.result()
        if self.loses_answers:
            raise HookFailed("the connection was reset")
        return listing

    async def _call(self, seconds, action):
        self.calls += 1
        await asyncio.sleep(seconds)
        if self.outage or not self.has_provider:
            raise HookFailed(self.outage or "no provider")
        try:
            return action()
        except RecordError as error:
            raise HookFailed(str(error)) from None

    # What happens to the cluster.

    async def elect(self):
        """End the leader's term, and start the next. The nodes that were ready register again after a second."""
        if self._term is not None:
            self._term.cancel()
            with suppress(asyncio.CancelledError):
                await self._term
        ready = [status for status in self.view.node_statuses.values() if status.state is NodeState.READY]
        self._keeper = EntryDnsKeeper(self, self)
        self.submit(FullPass())
        self._term = asyncio.create_task(self._keeper.controller.run())
        await asyncio.sleep(1)
        for status in ready:
            self.submit(RegisterNode(id=status.id, description=status.description, version=__version__))

    def register(self, number, *, trouble=None, **described):
        node = a_node(number)
        description = replace(a_description(number), hostname=node.id, **{"features": (INGRESS_FEATURE,), **described})
        self.submit(RegisterNode(id=node.id, description=description, node=node, version=__version__, trouble=trouble))

    def report(self, number, state=NodeState.DOWN, **fields):
        self.submit(ReportNode(id=f"node{number}", state=state, **fields))

    def label(self, number, addresses, entry="on"):
        return self.update(number, labels=((ENTRY_LABEL, entry), (PUBLIC_ADDRESS_LABEL, addresses)))

    def update(self, number, **fields):
        return self.submit(UpdateNode(id=f"node{number}", principal=TEST_USER, **fields))

    def list_names(self, *add, remove=()):
        changes = IngressChanges(entry_dns_add=add, entry_dns_remove=remove)
        return self.submit(UpdateCluster(principal=TEST_USER, ingress=changes))

    # What users see.

    def published(self, name=NAME):
        return set(self.provider.zone[name])

    def node(self, number):
        return node_view(self.view, self.view.nodes.get(f"node{number}"), leader="", now=self.deadline_time())

    def problems(self):
        return list(entry_dns_problems(self.view, self.deadline_time()))

    def events(self):
        events = sorted(self.view.events.values(), key=lambda event: event.seq)
        return [f"{event.kind}: {event.message}" for event in events if event.kind.startswith("dns.")]


def play(story, nodes=3, existing=()):
    """Run a story once NAME points at all nodes. `existing` are the addresses that it had before."""

    async def main():
        site = Site(nodes)
        site.provider.zone[NAME].update(existing)
        site.list_names(NAME)
        await site.elect()
        await asyncio.sleep(15)
        assert site.published() == {*existing, *map(address, range(1, nodes + 1))}
        site.provider.changes.clear()
        await story(site)

    loop.run(main())
