"""Releases of a stack with a migration."""

from tests.support.builders.dependencies import COMPLETED, JOB, a_job_spec, after
from tests.support.builders.engine import ENDING, a_spec, settings


def release(cluster, version, image=ENDING, *, job=JOB, name="migrate", migration=None, db=None, **fields):
    services = [(name, a_job_spec(migration or version, image), job), ("web", a_spec(version), after(name, COMPLETED))]
    cluster.round()
    return cluster.deploy(*services, *([("db", a_spec(db), settings())] if db else ()), **{"label": version} | fields)


def attempts(cluster, name="shop_migrate"):
    """Return the versions of all tasks that a job has ever had, oldest first."""
    job = cluster.service(name).id
    tasks = {row.id: row for one in cluster.history for row in one.puts if hasattr(row, "desired") and row.service_id == job}
    return [cluster.view.specs.get(task.spec).spec.container.env[0].removeprefix("VERSION=") for task in tasks.values()]


def result_of(cluster, reply):
    return cluster.view.revisions.get(reply.revision).state
