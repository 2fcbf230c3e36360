"""Tests of exporting the audit log with `stackd events`."""

from __future__ import annotations

import json

from stackd.api.control.service import EventsRequest
from stackd.engine.state.draft import EVENTS_MAX
from stackd.engine.state.events.audit import ENTRIES_MAX
from tests.support.fakes.cli_runner import CliRunner
from tests.unit.cli.commands.sources.status_support import EVENT


def test_audit_export_requests_the_whole_log_and_prints_one_object_per_line(stackd: CliRunner) -> None:
    stackd.control.event_list = (EVENT, EVENT)
    lines = stackd("events", "--audit", "-o", "jsonl").out.splitlines()
    assert [json.loads(line)["principal"] for line in lines] == [EVENT.principal] * 2
    assert stackd.control.requests == [EventsRequest(limit=ENTRIES_MAX + EVENTS_MAX, audit=True)]
