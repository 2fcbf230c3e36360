"""The ports on which a task must listen, given what its predecessor served."""

import pytest

from stackd.base.time import MINUTE
from stackd.engine.orchestrate.served_ports import awaited_ports
from stackd.engine.state.routes.listening import AwaitedPorts
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.spec.stack import Dependency, Port
from tests.support.builders.engine import ToyCluster, a_spec, settings

POOL = {port: port for port in range(21100, 21110)}


def publishing(image, ports, protocol="tcp"):
    return a_spec(image, ports=tuple(Port(published=one, target=target, protocol=protocol) for one, target in ports.items()))


def serving(spec, listening, address="0.0.0.0", **options):
    cluster = ToyCluster(2, **options)
    cluster.run(spec)
    cluster.settle()
    sockets = tuple(ListeningSocket(port=port, address=address) for port in listening)
    cluster.report(cluster.running()[0], TaskState.RUNNING, listeners=sockets)
    return cluster


def awaited_by_newest(cluster):
    return awaited_ports(cluster.view, cluster.service(), max(cluster.live(), key=lambda task: task.version))


@pytest.mark.parametrize(
    ("before", "listening", "after", "expected"),
    [
        pytest.param({8080: 80, 2222: 22}, [80, 9], {8080: 80, 2222: 22}, (80,), id="one port never had a listener"),
        pytest.param({8080: 80}, [80], {8080: 3000}, (3000,), id="new target"),
        pytest.param({8080: 80}, [80], {9090: 80}, (80,), id="new published number"),
        pytest.param({8080: 80}, [80], {8080: 80, 2222: 22}, (80,), id="added port"),
        pytest.param({8080: 80, 2222: 22}, [80, 22], {8080: 80}, (80,), id="removed port"),
        pytest.param({21: 21} | POOL, [21, 21104], {21: 21} | POOL, (21,), id="pool"),
    ],
)
def test_a_release_awaits_its_own_targets_of_the_ports_that_were_served(before, listening, after, expected):
    cluster = serving(publishing("v1", before), listening)
    cluster.run(publishing("v2", after))
    assert awaited_by_newest(cluster) == AwaitedPorts(ports=expected, moved=tuple(set(expected) - set(listening)))


@pytest.mark.parametrize(("protocol", "options"), [("udp", {}), ("tcp", {"address": "::1"})])
def test_nothing_is_awaited_for_udp_or_after_a_loopback_socket(protocol, options):
    cluster = serving(publishing("v1", {53: 53}, protocol), [53], **options)
    cluster.run(publishing("v2", {53: 53}, protocol))
    assert awaited_by_newest(cluster) is None


def test_restarts_pass_the_ports_on_for_longer_than_the_task_history_lasts():
    cluster = serving(publishing("v1", {8080: 80}), [80])
    for _ in range(8):
        cluster.report(cluster.live()[0], TaskState.FAILED)
        assert awaited_by_newest(cluster) == AwaitedPorts(ports=(80,), is_restart=True)


def test_a_new_replica_follows_the_others():
    cluster = serving(spec := publishing("v1", {8080: 80}), [80])
    cluster.run(spec, settings(2))
    assert awaited_by_newest(cluster).ports == (80,)


def test_a_task_does_not_wait_for_the_listeners_of_a_service_that_shares_its_network():
    cluster = serving(publishing("v1", {8080: 80}), [80])
    guest = ("guest", a_spec(network_of="web"), settings(depends_on=(Dependency(service="web"),)))
    cluster.deploy(("web", publishing("v2", {8080: 80}), settings()), guest)
    assert any(task.must_serve for task in cluster.live())
    assert awaited_by_newest(cluster) is None


DEBUGGED = {8080: 80, 9229: 9229}


def listen(cluster, *ports, after_minutes=0):
    cluster.round(after_minutes * MINUTE)
    cluster.report(cluster.running()[0], TaskState.RUNNING, listeners=tuple(ListeningSocket(port=port) for port in ports))


def test_a_port_that_was_opened_after_the_start_is_a_guess_for_a_release():
    cluster = serving(publishing("v1", DEBUGGED), [80])
    listen(cluster, 80, 9229, after_minutes=1)
    cluster.run(publishing("v2", DEBUGGED))
    assert awaited_by_newest(cluster) == AwaitedPorts(ports=(80,), secondary=(80,), guessed=(9229,))


def test_a_restart_owes_only_the_ports_of_its_start():
    cluster = serving(publishing("v1", DEBUGGED), [80])
    listen(cluster, 80, 9229, after_minutes=1)
    cluster.report(cluster.live()[0], TaskState.FAILED)
    assert awaited_by_newest(cluster) == AwaitedPorts(ports=(80,), is_restart=True)


@pytest.mark.parametrize(("minutes", "expected"), [(9, AwaitedPorts(ports=(80,))), (11, AwaitedPorts(ports=(), guessed=(80,)))])
def test_the_first_port_belongs_to_the_start_until_the_progress_deadline(minutes, expected):
    cluster = serving(publishing("v1", {8080: 80}), [])
    listen(cluster, 80, after_minutes=minutes)
    cluster.run(publishing("v2", {8080: 80}))
    assert awaited_by_newest(cluster) == expected


def test_a_port_of_the_start_stays_owed_if_it_is_closed_and_opened_again():
    cluster = serving(publishing("v1", {8080: 80}), [80])
    listen(cluster, after_minutes=60)
    listen(cluster, 80)
    cluster.run(publishing("v2", {8080: 80}))
    assert awaited_by_newest(cluster) == AwaitedPorts(ports=(80,))


def test_a_return_to_an_earlier_version_owes_its_own_ports_after_its_tasks_are_forgotten():
    cluster = serving(first := publishing("v1", DEBUGGED), [80])
    for number in range(2, 9):
        cluster.run(publishing(f"v{number}", DEBUGGED))
        cluster.settle()
        listen(cluster, 9229)
    cluster.run(first)
    assert awaited_by_newest(cluster) == AwaitedPorts(ports=(80,))


def test_a_missing_secondary_port_is_not_passed_on():
    cluster = serving(publishing("v1", DEBUGGED), [80, 9229])
    cluster.run(publishing("v2", DEBUGGED))
    assert awaited_by_newest(cluster).secondary == (80, 9229)
    cluster.settle()
    listen(cluster, 80)
    cluster.report(cluster.live()[0], TaskState.FAILED)
    assert awaited_by_newest(cluster).ports == (80,)


def test_nothing_is_awaited_with_the_rule_turned_off():
    cluster = serving(publishing("v1", {8080: 80}), [80])
    cluster.run(publishing("v2", {8080: 80}), settings(wait_for_ports=False))
    assert awaited_by_newest(cluster) is None
