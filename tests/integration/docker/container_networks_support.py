"""Helpers that `test_container_networks.py` shares with other tests."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace

import msgspec

from stackd.agent.executor.base import TaskContext
from stackd.base.ids import NetworkId
from stackd.engine.state.values import Attachment
from stackd.spec.stack import NetworkAttachment, NetworkSpec


def with_overlay(context: TaskContext, addresses: Mapping[str, str], *, internal: bool = False) -> TaskContext:
    """Return the task with these overlay addresses, given by network name."""
    return replace(
        context,
        assignment=msgspec.structs.replace(
            context.assignment,
            attachments=tuple(
                Attachment(network=NetworkId(name), v4=f"{address}/24", v6=f"fd00:9::{address.rpartition('.')[2]}/64")
                for name, address in addresses.items()
            ),
        ),
        spec=msgspec.structs.replace(context.spec, networks=tuple(NetworkAttachment(network=name) for name in addresses)),
        networks={name: NetworkSpec(name=name, internal=internal) for name in addresses},
    )
