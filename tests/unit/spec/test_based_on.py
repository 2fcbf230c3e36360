"""Tests of `x-stackd.based_on`, with which a migration gets the settings of its program."""

import pytest

from stackd.base.errors import SpecErrors
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import FileText, LoadContext

BASE = b"""
services:
  web:
    image: web:1
    command: serve
    container_name: web
    restart: always
    ports: ["80:8000"]
    environment: {DATABASE: live}
    volumes: ["files:/files", "/app/node_modules"]
    networks: {default: {aliases: [www]}}
    depends_on: [db, worker]
    deploy: {replicas: 3}
    x-stackd: {route: "shop.test:8000", omit: {volumes: [/app/node_modules]}}
  worker: {image: "web:1"}
  db: {image: "db:1"}
volumes: {files: {}}
"""
JOB = b"""
services:
  migrate: {command: migrate, restart: "no", x-stackd: {based_on: web}}
  web: {depends_on: {migrate: {condition: service_completed_successfully}}}
  worker: {depends_on: {migrate: {condition: service_completed_successfully}}}
"""


def load(*overlays):
    context = LoadContext("compose.yaml", "shop", DictFiles({}), {}, dialect="compose")
    stack = load_stack(BASE, context, [FileText(text, f"{number}.yaml") for number, text in enumerate(overlays)])
    return {service.name: service for service in stack.spec.services}


def test_job_gets_what_all_files_give_its_service():
    job = load(JOB, b"services: {web: {image: 'web:2', environment: {DATABASE: staging}}}")["migrate"]
    container = job.task.container
    assert (container.image, container.env) == ("web:2", ("DATABASE=staging",))
    assert [mount.target for mount in container.mounts] == ["/files"]


def test_job_runs_once_gets_no_visitors_and_does_not_wait_for_those_that_await_it():
    job = load(JOB)["migrate"]
    assert (job.settings.mode, job.settings.replicas) == ("replicated-job", 1)
    assert not job.task.ports
    assert not job.settings.routes
    assert "www" not in repr(job)
    assert [dependency.service for dependency in job.settings.depends_on] == ["db"]


@pytest.mark.parametrize("base", ["wbe", "migrate"])
def test_missing_or_circular_base_is_refused(base):
    with pytest.raises(SpecErrors) as caught:
        load(JOB.replace(b"based_on: web", f"based_on: {base}".encode()))
    assert f'services.migrate.x-stackd.based_on: cannot use "{base}"' in [problem.message for problem in caught.value.problems]


def test_version_is_ignored_as_compose_does():
    assert load(b'version: "3.12.4"\nservices: {}').keys() == {"web", "worker", "db"}
