"""`stackd restart` submits the restarts of dependencies first."""

from types import SimpleNamespace

from stackd.cli.commands.services.lifecycle import _dependencies_first


def test_indirect_dependencies_come_first_and_a_cycle_ends():
    needs = {"app": ("migrate",), "migrate": ("db",), "db": (), "a": ("b",), "b": ("a",)}
    services = [SimpleNamespace(name=name, depends_on=others) for name, others in needs.items()]
    assert list(_dependencies_first(["app", "db"], services)) == ["db", "migrate", "app"]
    assert list(_dependencies_first(["a", "b"], services)) == ["b", "a"]
