"""A launch is planned before the cluster has a key for its variables, an entry node or an ACME account."""

from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from stackd.api.views import ViolationView
from stackd.base.errors import Refused
from stackd.cli.commands.launch.release import check_plan
from stackd.engine.state.store import Store
from stackd.gitops.reader import StackReader
from stackd.manager.deploy.sops import KeyUser, SopsDecryptor
from stackd.manager.sources.plans.empty_cluster import without_secrets
from stackd.manager.views.hazards.routes import NO_CERTIFICATE
from stackd.security.keys import RootKey
from tests.support.builders.planned_source import text_tree
from tests.support.builders.spec import load, service_file
from tests.support.builders.variables import encrypted
from tests.support.fakes.control_service import a_plan


def test_stack_with_an_interpolated_password_is_planned_without_a_key():
    files = {".env.enc": encrypted("PASSWORD=live").decode(), "shop.yaml": service_file("environment: ['A=${PASSWORD:?}']")}
    (stack,) = StackReader({}).read(text_tree(files), "ops").stacks
    assert stack.spec.variable_files
    planned = without_secrets(stack.spec)
    assert SopsDecryptor(lambda: Store().view, RootKey.generate()).decrypt([planned], KeyUser()) == (planned,)


def check(plan, entry_point="web", *, adds_certificates=False):
    labels = f"labels: ['traefik.http.routers.a.rule=Host(`a.test`)', traefik.http.routers.a.entrypoints={entry_point}]"
    daemon = SimpleNamespace(call=lambda method, request: plan)
    session = SimpleNamespace(
        is_deployed=False,
        environment="",
        invocation=SimpleNamespace(daemon=lambda: nullcontext(daemon)),
        target=SimpleNamespace(facts=SimpleNamespace(entry_nodes=())),
    )
    check_plan(session, SimpleNamespace(name="shop", stack=load(service_file(labels))), adds_certificates=adds_certificates)


def test_internal_router_stops_a_launch_before_the_server_has_an_entry_node():
    check(a_plan())
    with pytest.raises(Refused, match="entry point lan"):
        check(a_plan(), "lan")


def test_missing_certificate_stops_no_launch_that_adds_the_account():
    violation = ViolationView(code=NO_CERTIFICATE, message="no certificate", hint="", stack="shop", key="")
    plan = a_plan(refused="no certificate", violations=(violation,))
    check(plan, adds_certificates=True)
    with pytest.raises(Refused, match="no certificate"):
        check(plan)
