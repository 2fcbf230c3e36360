"""A task without a network namespace gets a host port of its own."""

from stackd.agent.executor.process import host as process_host


def test_tasks_that_are_prepared_together_get_different_ports_and_the_ports_never_run_out(tmp_path, monkeypatch):
    monkeypatch.setattr(process_host, "ASSIGNABLE_PORTS", range(20_000, 20_100))
    monkeypatch.setattr(process_host, "is_port_free", lambda _: True)
    host = process_host.ProcessHost(tmp_path, tmp_path, isolated=False, groups=None)
    host.tasks.mkdir(exist_ok=True)
    ports = [host.free_port() for _ in range(200)]
    assert len(set(ports[:50])) == len(set(ports[-50:])) == 50
