"""A task keeps its network until it has ended, whatever a deployment has done to its service, and gets its time to stop."""

import json

import pytest

from tests.support.hosts.cluster import cluster_of

pytestmark = pytest.mark.needs("root", "net")

DATABASE = """
import socketserver
class Echo(socketserver.StreamRequestHandler):
    def handle(self):
        self.wfile.writelines(self.rfile)
socketserver.ThreadingTCPServer(("", 5432), Echo).serve_forever()
"""

WORKER = """
import pathlib, signal, socket, time
def connect():
    return socket.create_connection(("db", 5432), timeout=10)
def query(connection):
    connection.sendall(b"ok\\n")
    return connection.recv(9).decode().strip()
def attempt(action):
    try:
        return action()
    except OSError as error:
        return repr(error)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
while attempt(lambda: query(connect())) != "ok":
    time.sleep(0.2)
held = connect()
pathlib.Path("/out/connected").touch()
signal.sigwait([signal.SIGTERM])
time.sleep(2)  # the job, during which the other node learns of the deployment
results = {"open": attempt(lambda: query(held)), "new": attempt(lambda: query(connect()))}
pathlib.Path("/out/finishing").write_text(str(results))
pathlib.Path("/out/finishing").rename("/out/finished")
"""

SITE = """
import pathlib, signal, socket, time
def block():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
def catch():
    signal.signal(signal.SIGTERM, lambda *_: None)
def forget():
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
listener = socket.create_server(("", 8000))
{setup}
pathlib.Path("/out/listening").touch()
{stop}
pathlib.Path("/out/finished").touch()
"""


def service(program, node, **keys):
    deploy = {"placement": {"constraints": [f"node.hostname == {node}"]}, "update_config": {"monitor": "0s"}}
    return {"image": "any", "command": ["python3", "-c", program], "init": True, "networks": ["back"], "deploy": deploy, **keys}


def run(cluster, *arguments):
    done = cluster[0].cli(*arguments)
    assert done.code == 0, f"{done.err}\n{cluster.report()}"


def apply(cluster, stack, **services):
    file = cluster[0].home / f"{stack}.yaml"
    networks = {"back": {}, "front": {}}
    file.write_text(json.dumps({"x-stackd": {"executor": "process"}, "services": services, "networks": networks}))
    run(cluster, "apply", "--yes", "-f", file)


def remove_worker(cluster, stack, db, worker):
    apply(cluster, stack, db=db)


def move_worker_to_another_network(cluster, stack, db, worker):
    apply(cluster, stack, db=db, worker=worker | {"networks": ["front"], "command": ["sleep", "1000"]})


def remove_stack(cluster, stack, db, worker):
    run(cluster, "stack", "rm", stack)


@pytest.fixture(scope="module")
def cluster():
    with cluster_of(2) as cluster:
        cluster.form(managers=1)
        yield cluster


@pytest.mark.parametrize("change", [remove_worker, move_worker_to_another_network, remove_stack])
def test_stopping_worker_finishes_its_job_on_the_database_of_another_node(cluster, change, tmp_path):
    stack = change.__name__.replace("_", "-")
    db = service(DATABASE, "node2")
    worker = service(WORKER, "node1", volumes=[f"{tmp_path}:/out"], stop_grace_period="30s")
    worker |= {"depends_on": ["db"], "x-stackd": {"stops_before": ["db"]}}
    apply(cluster, stack, db=db, worker=worker)
    cluster.eventually((tmp_path / "connected").exists, "the worker has connected to the database")

    change(cluster, stack, db, worker)

    cluster.eventually((tmp_path / "finished").exists, "the worker has finished its job")
    assert (tmp_path / "finished").read_text() == str({"open": "ok", "new": "ok"})


@pytest.mark.parametrize(
    ("stack", "setup", "stop", "finishes"),
    [
        ("deaf", "", "time.sleep(3600)", False),
        ("closes", "catch()", "signal.pause(); forget(); listener.close(); time.sleep(5)", True),
        ("catches", "catch()", "signal.pause(); time.sleep(5)", True),
        ("blocks", "block()", "signal.sigwait([signal.SIGTERM]); time.sleep(5)", True),
        ("like-tini", "block()", "signal.sigwait([signal.SIGTERM]); signal.sigtimedwait([signal.SIGTERM], 5)", True),
    ],
)
def test_only_task_of_a_route_gets_a_longer_grace_period_unless_it_ignores_its_signal(
    cluster, tmp_path, stack, setup, stop, finishes
):
    keys = {"init": False, "volumes": [f"{tmp_path}:/out"], "x-stackd": {"route": f"{stack}.test:8000"}}
    web = service(SITE.format(setup=setup, stop=stop), "node1", stop_grace_period="3s", **keys)
    apply(cluster, stack, web=web)
    cluster.eventually((tmp_path / "listening").exists, "the site listens")

    apply(cluster, stack, web=web | {"stop_grace_period": "1h"})

    assert (tmp_path / "finished").exists() is finishes
