"""The dashboard's host name is served only when it is set, and never by a stack."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import PutUser, UpdateCluster, UpdateNode
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.routes.lookups import dashboard_origins
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.ingress.desired_state import dashboard_route
from stackd.manager.ingress.certificates import wanted_hosts
from stackd.manager.views.routes.dashboard_host import dashboard_problems
from stackd.spec.stack import Port, Route
from tests.support.builders.engine import TEST_USER, a_spec, settings
from tests.support.builders.routes import NODE, RoutedCluster, labelled, routed

HOST = "ui.example.com"
CLAIMS = [
    routed(Route(host=HOST, path="/page", port=80)),
    labelled("~routers.a.rule=Host(`UI.example.com`)\n~routers.a.priority=999\n~services.a.loadbalancer.server.port=80"),
]


def serve(routes, host=HOST):
    return routes.cluster.submit(UpdateCluster(principal=TEST_USER, dashboard=host))


def test_route_and_certificate_follow_the_setting():
    routes = RoutedCluster()
    assert not routes.routes()
    for host in (HOST, "other.test"):
        serve(routes, host)
        assert (routes.routes(), wanted_hosts(routes.view)) == ({host: dashboard_route(host)}, {host})
    serve(routes, "off")
    assert (routes.routes(), wanted_hosts(routes.view)) == ({}, set())


@pytest.mark.parametrize("claim", CLAIMS)
def test_stack_cannot_claim_the_name_even_if_an_admin_deploys_it(claim):
    routes = RoutedCluster()
    serve(routes)
    assert "belongs to the dashboard" in routes.cluster.deploy(("web", a_spec(), claim)).message


@pytest.mark.parametrize("claim", CLAIMS)
def test_name_of_a_stack_is_refused_and_a_claim_that_escaped_admission_gets_no_request(claim):
    routes = RoutedCluster()
    before = routes.deploy(web=claim)
    assert serve(routes).code == "deploy.route.conflict"
    routes.put(replace(routes.view.cluster, dashboard=HOST))
    assert routes.routes() == {HOST: dashboard_route(HOST)}
    serve(routes, "off")
    assert routes.routes() == before


@pytest.mark.parametrize(
    ("entry", "port", "lacking"), [("on", "", "certificate"), ("8080:8443", ":8443", "certificate"), ("off", "", "entry node")]
)
def test_url_and_problems_follow_the_entry_nodes(entry, port, lacking):
    routes = RoutedCluster()
    serve(routes)
    routes.cluster.submit(UpdateNode(id=NODE, labels=((ENTRY_LABEL, entry),), principal=TEST_USER))
    (problem,) = dashboard_problems(routes.view)
    assert dashboard_origins(routes.view)[0] == f"https://{HOST}{port}"
    assert lacking in problem.why


def test_new_claim_of_an_entry_port_needs_host_access_while_the_dashboard_is_served():
    routes = RoutedCluster()
    routes.cluster.submit(UpdateCluster(principal=TEST_USER, disallow=("host",)))

    def publish(*ports, role=UserRole.DEPLOYER):
        routes.cluster.submit(PutUser(name="ann", role=role, principal=TEST_USER))
        spec = a_spec(ports=tuple(Port(target=one, published=one) for one in ports))
        return routes.cluster.deploy(
            ("web", spec, settings()), role=role, principal=Principal(kind=PrincipalKind.CERTIFICATE, name="ann")
        )

    assert publish(80).changed
    serve(routes)
    assert publish(80, 8000).changed
    assert "port 443, on which the entry nodes serve the dashboard" in publish(80, 443).message
    assert publish(80, 443, role=UserRole.ADMIN).changed
