"""The AppArmor profile is valid, is chosen as Docker chooses it, and a failure to load it stops the task."""

from __future__ import annotations

import shutil
import subprocess

import pytest

from stackd.agent.executor.process.plan import apparmor
from stackd.base.errors import TaskFault
from stackd.spec.stack import ContainerSpec

REAL_PARSER = shutil.which("apparmor_parser") or shutil.which("apparmor_parser", path="/usr/sbin:/sbin")


@pytest.fixture
def parser(tmp_path, monkeypatch):
    """Stand in for a host with AppArmor, and return its `apparmor_parser`, which saves the profile instead of loading it."""
    for name in ("_ENABLED", "_POLICY", "_LOADED"):
        (tmp_path / name).write_text("Y\n")
        monkeypatch.setattr(apparmor, name, tmp_path / name)
    program = tmp_path / "apparmor_parser"
    program.write_text(f"#!/bin/sh\n/bin/cat > {tmp_path}/loaded\necho 'stackd-default (enforce)' > {tmp_path}/_LOADED\n")
    program.chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    apparmor._load_default_profile.cache_clear()
    yield program
    apparmor._load_default_profile.cache_clear()


@pytest.mark.needs("apparmor")
def test_apparmor_profile_compiles(parser):
    apparmor.profile_of(ContainerSpec(image="app"))
    command = [REAL_PARSER, "--skip-kernel-load", "--skip-cache", parser.with_name("loaded")]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr


@pytest.mark.parametrize("has_abi", [False, True])
def test_apparmor_profile_declares_an_abi_if_the_host_supports_it(parser, monkeypatch, has_abi):
    monkeypatch.setattr(apparmor, "_ABI", parser.with_name("3.0"))
    if has_abi:
        parser.with_name("3.0").touch()
    apparmor.profile_of(ContainerSpec(image="app"))
    assert parser.with_name("loaded").read_text().startswith("abi <abi/3.0>,\n") == has_abi


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ({}, "stackd-default"),
        ({"security_options": ("apparmor:docker-default",), "privileged": True}, "stackd-default"),
        ({"security_options": ("apparmor=mine",)}, "mine"),
        ({"security_options": ("apparmor=unconfined",)}, ""),
        ({"privileged": True}, ""),
    ],
)
def test_apparmor_profile_is_selected_by_the_security_opt_setting(parser, settings, expected):
    assert apparmor.profile_of(ContainerSpec(image="app", **settings)) == expected
    assert parser.with_name("loaded").exists() == (expected == "stackd-default")


def test_task_does_not_start_if_its_apparmor_profile_cannot_be_loaded(parser):
    parser.write_text("#!/bin/sh\necho no memory >&2; exit 1\n")
    with pytest.raises(TaskFault, match="cannot load the AppArmor profile stackd-default: no memory"):
        apparmor.profile_of(ContainerSpec(image="app"))


def test_apparmor_profile_is_loaded_once_and_reloaded_if_the_host_unloads_it(parser):
    loaded = parser.with_name("loaded")
    apparmor.profile_of(ContainerSpec(image="app"))
    loaded.unlink()
    apparmor.profile_of(ContainerSpec(image="app"))
    assert not loaded.exists()
    parser.with_name("_LOADED").write_text("tcpdump (enforce)\n")
    assert apparmor.profile_of(ContainerSpec(image="app")) == "stackd-default"
    assert loaded.exists()


def test_host_that_cannot_load_apparmor_profiles_reports_why_and_runs_tasks_unconfined(parser):
    assert apparmor.profile_obstacle() == ""
    parser.with_name("_POLICY").unlink()
    assert apparmor.profile_obstacle().endswith("_POLICY is not writable")
    assert apparmor.profile_of(ContainerSpec(image="app")) == ""


def test_host_without_apparmor_uses_no_profile(parser):
    parser.with_name("_ENABLED").write_text("N\n")
    assert apparmor.profile_of(ContainerSpec(image="app", security_options=("apparmor=mine",))) == ""
