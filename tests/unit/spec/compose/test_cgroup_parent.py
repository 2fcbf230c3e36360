"""`cgroup_parent`, which earlier releases ignored, applies only where it is confirmed and allowed."""

from __future__ import annotations

import pytest

from stackd.engine.state.host_policy import DATA_FOLDERS, denied_access, host_access_of
from tests.support.builders.spec import a_service, load, service_file

CONFIRMED = "cgroup_parent: /srv/batch\nx-stackd: {confirm: [cgroup_parent]}"


@pytest.mark.parametrize("top", ["", "x-stackd: {dialect: compose}"])
def test_unconfirmed_cgroup_parent_changes_nothing_and_gets_a_warning(top):
    loaded = load(service_file("cgroup_parent: any text", top))
    assert loaded.spec == load(service_file("", top)).spec
    (warning,) = loaded.warnings
    assert (warning.code, warning.position.line) == ("spec.key.ignored", 4)
    assert "confirm: [cgroup_parent]" in warning.hint


def test_service_confirms_an_inherited_cgroup_parent_only_for_itself():
    loaded = load("""
        services:
          base: {image: nginx, cgroup_parent: batch.slice}
          web: {extends: base, x-stackd: {confirm: [cgroup_parent]}}
    """)
    assert [service.task.container.cgroup_parent for service in loaded.spec.services] == ["", "batch.slice"]
    assert [warning.key for warning in loaded.warnings] == ["services.base.cgroup_parent"]


def test_cgroup_parent_needs_host_access_even_if_it_looks_like_an_allowed_path():
    (denied,) = denied_access(host_access_of(a_service(CONFIRMED).task), DATA_FOLDERS)
    assert (denied.key, denied.what) == ("cgroup_parent", "joins the host's cgroup /srv/batch")
