"""Tests of when a task counts as healthy for the services that depend on it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.base.time import SECOND
from stackd.spec.stack import DependencyCondition, Healthcheck, UpdateConfig
from tests.support.builders.dependencies import after
from tests.support.builders.engine import ToyCluster, a_spec, settings


@pytest.mark.parametrize(("test", "waits"), [(("CMD", "true"), False), (("NONE",), True), ((), True)])
def test_dependent_waits_for_the_monitor_period_unless_a_command_checks_its_dependency(test, waits):
    cluster, spec = ToyCluster(), a_spec()
    spec = replace(spec, container=replace(spec.container, healthcheck=Healthcheck(test=test)))
    database = ("db", spec, settings(update=UpdateConfig(monitor_ns=5 * SECOND)))
    cluster.deploy(database, ("web", a_spec(), after("db", DependencyCondition.HEALTHY)))
    cluster.rounds(20)
    assert bool(cluster.tasks()) is not waits
    cluster.settle()
