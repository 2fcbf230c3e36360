"""What the copy of a rehearsal keeps, leaves out and refuses."""

import pytest

from stackd.base.errors import Refused
from stackd.engine.state.model.data_operations import Rehearsal
from stackd.engine.state.values import SYSTEM
from stackd.manager.rehearsal.copy import build_copy, select_services
from stackd.spec.stack.rehearsal import RehearsalSettings
from tests.support.builders.spec import load, problem_of, service_file

OBJECTS = """
volumes:
  data: {name: shared, external: true}
  nfs: {driver_opts: {type: nfs, o: addr=192.0.2.1, device: ":/export"}}
  plugin: {driver: rexray}
  slots: {name: "data-{{.Task.Slot}}"}
networks:
  outside: {external: true}
  node: {name: host, external: true}
"""


def services_of(settings):
    return list(load(service_file(settings, OBJECTS)).spec.services)


@pytest.mark.parametrize(
    "setting",
    [
        "volumes: [/srv:/srv:ro]",
        "volumes: [/var/run/docker.sock:/var/run/docker.sock]",
        "volumes: [nfs:/data]",
        "volumes: [plugin:/data]",
        "volumes: [slots:/data]",
        "networks: [node]",
        "privileged: true",
        "cap_add: [NET_ADMIN]",
        "x-stackd: {executor: process}\ncommand: [sleep, '1']",
    ],
)
def test_a_service_with_a_way_out_is_refused(setting):
    with pytest.raises(Refused, match="isolated copy"):
        select_services(services_of(setting), RehearsalSettings())


def test_a_copy_has_private_volumes_one_internal_network_and_nothing_that_leads_outside():
    services = services_of("""
        volumes: [data:/data]
        networks: {outside: {aliases: [www]}}
        ports: ["80:80"]
        dns: [192.0.2.53]
        labels: {traefik.enable: "true"}
        logging: {driver: syslog}
        deploy: {replicas: 3, labels: {caddy: shop.example.com}}
        x-stackd: {route: "shop.example.com:80", backup: {schedule: "@daily", before_update: true}}
    """)
    rehearsal = Rehearsal(id="x", stack="shop", settings=RehearsalSettings(), principal=SYSTEM, started_at=0)
    copy = build_copy(rehearsal, services, {"web": "node1"}, is_encrypted=True)
    (network,), (web,), spec = copy.manifests[0].networks, copy.manifests[0].services, copy.specs[0].spec
    assert (network.internal, network.is_encrypted, network.attachable) == (True, True, False)
    assert [(one.network, one.aliases) for one in spec.networks] == [(network.name, ("shop_web", "web", "www"))]
    assert [one.source for one in spec.container.mounts] == ["rehearsal-x_shared"]
    assert not any((spec.ports, spec.container.labels, spec.container.dns_servers))
    assert not any((web.settings.routes, web.settings.labels, web.settings.backup))
    assert (spec.log.name, spec.executor, web.settings.replicas) == ("json-file", "container", 1)


def test_named_services_bring_their_dependencies_and_scheduled_jobs_stay_out():
    services = load("""services:
      db: {image: a}
      migrate: {image: a, depends_on: [db], deploy: {mode: replicated-job}}
      web: {image: a, depends_on: [migrate]}
      mail: {image: a, deploy: {mode: replicated-job}, x-stackd: {run: {schedule: "@daily"}}}
    """).spec.services

    def selected(**settings):
        return [one.name for one in select_services(services, RehearsalSettings(**settings))]

    assert selected() == ["db", "migrate", "web"]
    assert selected(services=("migrate",), check="mail") == ["db", "mail", "migrate"]
    for check, why in (("typo", "no service"), ("web", "not a job"), ("migrate", "can't run last")):
        with pytest.raises(Refused, match=why):
            selected(check=check)


@pytest.mark.parametrize("section", ["{services: [typo]}", "{check: web}", "{timeout: 0s}", "{timeout: 25h}"])
def test_a_stack_file_with_impossible_settings_is_refused(section):
    text = service_file("x-stackd: {backup: {schedule: '@daily'}}", f"x-stackd: {{rehearse: {section}}}")
    assert problem_of(text).code == "spec.rehearse.bad"


def test_a_stack_without_backups_cannot_schedule_drills():
    assert "no service has backups" in problem_of(service_file("", "x-stackd: {rehearse: {schedule: '@daily'}}")).message


def test_configs_with_the_longest_names_get_distinct_names_that_fit_in_the_copy():
    configs = ", ".join(f"{key}: {{name: {key:x>64}, content: text}}" for key in "ab")
    services = list(load(service_file("configs: [a, b]", f"configs: {{{configs}}}")).spec.services)
    rehearsal = Rehearsal(id="x", stack="shop", settings=RehearsalSettings(), principal=SYSTEM, started_at=0)
    (copy,) = build_copy(rehearsal, services, {"web": "node1"}, is_encrypted=False).manifests
    assert [(len(config.name), rehearsal.owns(config.name)) for config in copy.configs] == [(64, True)] * 2
