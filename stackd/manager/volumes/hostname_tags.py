"""Writes the lasting host names of a volume's replicas into the tags of its snapshots, and reads them back. No I/O."""

from __future__ import annotations

import re

from stackd.backup.snapshots import Snapshot
from stackd.engine.slots.volumes.hostnames import hostnames_of_data
from stackd.engine.state.status import Holder, Volume
from stackd.engine.state.view import View

TAGS_MAX = 100
"""Maximum number of replicas whose names one snapshot carries."""

_TAG = re.compile(r"hostname:(?P<service>[\w.-]{1,200})\.(?P<slot>[0-9]{1,9})=(?P<name>[\w.-]{1,64})", re.ASCII)


def hostname_tags(view: View, copy: Volume) -> list[str]:
    """Return tags such as `hostname:shop_broker.1=3f9a2c41d07b`."""
    names = hostnames_of_data(view, copy)[:TAGS_MAX]
    return [f"hostname:{holder.service}.{holder.slot}={name}" for holder, name in names]


def tagged_hostnames(snapshot: Snapshot) -> tuple[tuple[Holder, str], ...]:
    matches = list(filter(None, map(_TAG.fullmatch, snapshot.tags)))[:TAGS_MAX]
    return tuple((Holder(service=match["service"], slot=int(match["slot"])), match["name"]) for match in matches)
