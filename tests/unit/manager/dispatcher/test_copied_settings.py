"""The settings that the table of `x-stackd` keys sends to agents arrive there, and older nodes don't ignore them."""

from typing import get_type_hints

import pytest
from msgspec.structs import fields, replace

from stackd.api.agent.messages import Assignment
from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.engine.admit.policy.validation import check_service
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.values import NodeDescription
from stackd.manager.dispatcher.copied_settings import COPIED_FIELDS
from stackd.spec.extension.key import ToAgent
from stackd.spec.extension.table import STORED_FIELDS
from stackd.spec.stack import ServiceSettings
from tests.support.builders.engine import ToyCluster, a_spec
from tests.support.builders.extension_keys import settings_with
from tests.support.builders.manager import a_service
from tests.unit.manager.dispatcher.sessions_support import ROWS, scenario


def declared(record, name):
    return [(get_type_hints(record)[name], field.default) for field in fields(record) if field.name == name]


@pytest.mark.parametrize("field", COPIED_FIELDS)
def test_assignment_declares_a_copied_setting(field):
    advice = f"add {field} at the end of Assignment, with the type and default that it has in ServiceSettings"
    assert declared(Assignment, field) == declared(ServiceSettings, field), advice


@pytest.mark.parametrize("field", COPIED_FIELDS)
def test_existing_task_is_sent_a_setting_when_it_is_set_and_when_it_is_removed(field):
    async def main(harness, connect):
        agent = connect()
        await agent.open()
        for settings in (settings_with(field), ServiceSettings()):
            harness.write(replace(a_service(), settings=settings))
            (assignment,) = (await agent.next()).tasks
            assert getattr(assignment, field) == getattr(settings, field)
        harness.write(a_service())
        await agent.nothing_comes()

    scenario(main, *ROWS)


def view_with_nodes_of(level):
    cluster = ToyCluster()
    features = tuple(feature for since, feature in SPEC_FEATURES.items() if since <= level)
    for status in list(cluster.view.node_statuses.values()):
        cluster.put(replace(status, description=NodeDescription(hostname="n1", executors=("docker",), features=features)))
    return cluster.view


@pytest.mark.parametrize(
    ("key", "stored"), [pytest.param(key, stored, id=key.path) for key, stored in STORED_FIELDS if stored.to_agent]
)
def test_new_setting_is_refused_only_while_a_node_that_must_know_it_is_older(key, stored, monkeypatch):
    monkeypatch.setattr("stackd.engine.admit.policy.validation.field_level", lambda *_: FEATURE_LEVEL)  # as if it were new
    settings = settings_with(stored.field)
    older = view_with_nodes_of(OLDEST_LEVEL)
    check_service(view_with_nodes_of(FEATURE_LEVEL), "shop_web", a_spec(), settings, None)
    check_service(older, "shop_web", a_spec(), ServiceSettings(), None)
    check_service(older, "shop_web", a_spec(), settings, replace(a_service(), settings=settings))
    if stored.to_agent is ToAgent.OPTIONAL_COPY:
        check_service(older, "shop_web", a_spec(), settings, None)
        return
    with pytest.raises(Refusal, match=f"x-stackd.{key.path} of shop_web needs a newer version"):
        check_service(older, "shop_web", a_spec(), settings, None)
