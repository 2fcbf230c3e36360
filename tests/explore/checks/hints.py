"""Guarantee 7 for advice: no hint drops data that it doesn't name, or data whose node is connected.

Each `volume abandon` and `volume rm` that `status` or `why` prints is tried on a copy of the cluster's state. No command may
send data to a node that is no longer a member.
"""

import random
import re
import shlex

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.errors import Unavailable
from stackd.engine.admit.inputs import ReleaseVolume, RemoveVolume
from stackd.engine.state.status import Volume
from stackd.engine.state.values import SYSTEM
from stackd.engine.step import step
from stackd.manager.views.services.placement import verdicts_on
from tests.explore.checks.check import Check

_COMMAND = re.compile(r"`stackd volume ((?:abandon|release|rm) [^`]*)`")
_DESTINATION = re.compile(r"`stackd volume (?:abandon|restore|move) [^`]*--to ([^\s`]+)")


class Hints(Check):
    guarantee = 7

    @staticmethod
    def applies_to(shape):
        return shape.has_data or shape.has_database

    async def settled(self):
        problems, view = (await self.world.call(STATUS, Empty())).problems, self.world.cluster.view
        texts = [" ".join((one.what, one.why, *one.remedies)) for one in problems]
        for task in view.waiting_tasks():
            verdicts = verdicts_on(view, view.services.get(task.service_id), task)
            texts += (f"{reason.why} {reason.change}" for one in verdicts for reason in one.reasons)
        for text in texts:
            self.check_text(text)

    def check_text(self, text):
        cluster = self.world.cluster
        nodes = {node.id: node for node in cluster.nodes}
        members = {"NODE"}.union(*((node.id, node.host.hostname) for node in cluster.nodes if node.id in cluster.view.nodes))
        for destination in _DESTINATION.findall(text):
            self.require(destination in members, "a hint names a removed node", destination, text)
        for line in _COMMAND.findall(text):
            for copy in (one for given in self._inputs(line) for one in _dropped_by(cluster.view, given)):
                self.require(
                    copy.name in text and copy.hostname in text, "a hint drops data that it doesn't name", copy.key, text
                )
                is_there = _is_connected(cluster, copy.node_id) and _has_copy(nodes[copy.node_id].host, copy.name)
                is_choice = self.exempt("--to" in line, "you must choose between two copies of a volume")
                self.require(not is_there or is_choice, "a hint drops data on a connected node", copy.key, text)

    def _inputs(self, line):
        """Yield the command for the engine, with each node in place of the word NODE."""
        ids = {node.host.hostname: node.id for node in self.world.cluster.nodes}
        for filled in sorted({line.replace("NODE", name) for name in ids}):
            verb, *words = shlex.split(filled)
            options = {}
            for option in {"--to", "--node"}.intersection(words):
                value = words.pop(words.index(option) + 1)
                options[option[2:]] = ids.get(value, value)
                words.remove(option)
            yield (RemoveVolume if verb == "rm" else ReleaseVolume)(name=words[0], principal=SYSTEM, **options)


def _is_connected(cluster, node_id):
    try:
        return bool(cluster.managers[0].session(node_id))
    except Unavailable:
        return False


def _dropped_by(view, given):
    """Yield the copies that a command would delete, or take from a replica."""
    changes = step(view, [given], view.now, random.Random(0)).transaction
    after = {row.key: row for row in changes.puts if isinstance(row, Volume)} if changes else {}
    after |= {key: None for table, key in (changes.deletes if changes else ()) if table == "volumes"}
    for key, new in after.items():
        old = view.volumes.get(key)
        if (
            old
            and old.since
            and (
                not new
                or new.removing
                or set(old.holders) - set(new.holders)
                or (old.candidacy and not (new.candidacy or new.holders))
            )
        ):
            yield old


def _has_copy(host, name):
    return name in host.volumes and host.volumes[name].is_mounted
