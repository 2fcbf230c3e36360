"""The helpers of an upgraded package find every field in the plans that the old daemon still sends."""

import ast
import dataclasses

import pytest

from stackd.agent.executor.monitor import plan
from stackd.agent.executor.monitor.previous_release import with_new_fields
from tests.released.releases import PREVIOUS_RELEASE, file_at

pytestmark = [pytest.mark.slow, pytest.mark.needs("git")]


def test_each_field_that_the_previous_release_lacks_is_filled_in():
    old = ast.parse(file_at(PREVIOUS_RELEASE, "stackd/agent/executor/monitor/plan.py"))
    completed = with_new_fields({"rights": {}})
    filled = {"MonitorPlan": completed, "PrivilegesPlan": completed["rights"]}
    for record in (node for node in old.body if isinstance(node, ast.ClassDef)):
        sent = {node.target.id for node in record.body if isinstance(node, ast.AnnAssign)}
        read = {field.name for field in dataclasses.fields(getattr(plan, record.name))}
        assert read - sent <= set(filled.get(record.name, ())), record.name
