"""Tests of the mounts that two versions can share: `volumes.shared` as a list, and logs and caches."""

import pytest

from tests.support.builders.spec import load, problem_of, service_file
from tests.unit.spec.defaults_support import updates, web

VOLUMES = "volumes: {files: {}, more: {}}\n"
SAFE = ("start-first", "start-first", "rollback")
CAREFUL = ("stop-first", "stop-first", "pause")


def routed(mounts, volumes="{}", rest="", more=""):
    return web(f"volumes: {mounts}\n{more}x-stackd: {{route: 'shop.example.com:80', volumes: {volumes}}}", VOLUMES + rest)


@pytest.mark.parametrize(
    ("mounts", "volumes"),
    [
        ("[files:/app/media]", "{shared: [/app/media]}"),
        ("[files:/app/media/]", "{shared: [/app//media]}"),
        ("['files:/app/media:ro']", "{shared: [/app/media]}"),
        ("[/srv/media:/app/media, more:/cache]", "{shared: [/app/media]}"),
        ("[/srv/logs:/var/log/nginx]", "{}"),
        ("[files:/var/cache/nginx]", "{shared: true}"),
        ("[/srv/logs:/var/log/nginx]", "{host_folders: local, logs_and_caches: disposable}"),
    ],
)
def test_shareable_mounts_allow_start_first_and_rollback(mounts, volumes):
    assert updates(routed(mounts, volumes)) == SAFE


@pytest.mark.parametrize(
    ("mounts", "volumes"),
    [
        ("[files:/app/media]", "{shared: true}"),
        ("[files:/app/media, more:/data]", "{shared: [/app/media]}"),
        ("[files:/app/media/private]", "{shared: [/app/media]}"),
        ("[files:/cache]", "{logs_and_caches: data}"),
        ("[/srv/logs:/var/log/nginx]", "{host_folders: local}"),
        ("[files:/app/media]", "{shared: [/app/media], when_lost: restore}"),
    ],
)
def test_other_data_still_prevents_them(mounts, volumes):
    assert updates(routed(mounts, volumes)) == CAREFUL


def test_cache_with_a_database_is_not_shared():
    assert updates(routed("[files:/cache]", more="environment: {DB: 'sqlite:////cache/app.db'}\n")) == CAREFUL


def test_listed_folder_stays_pinned_and_other_mounts_still_warn():
    settings = routed("[/srv/media:/app/media]", "{shared: [/app/media]}").settings
    assert (settings.host_folders, settings.shares_data) == ("local", False)


@pytest.mark.parametrize(("inherited", "expected"), [("[/a]", ("/a", "/b")), ("true", ("/b",))])
def test_services_list_adds_to_the_stacks(inherited, expected):
    service = routed("[]", "{shared: [/b]}", rest=f"x-stackd: {{volumes: {{shared: {inherited}}}}}\n")
    assert service.settings.shared_mounts == expected


def test_explicit_start_first_on_a_listed_volume_draws_no_warning():
    settings = "volumes: [files:/app/media]\ndeploy: {update_config: {order: start-first}}\n"

    def codes(more):
        return [warning.code for warning in load(service_file(settings + more, "#\n" + VOLUMES)).warnings]

    assert "spec.update.volume" in codes("")
    assert "spec.update.volume" not in codes("x-stackd: {volumes: {shared: [/app/media]}}")


@pytest.mark.parametrize("path", ["files", "/var/lib/mysql"])
def test_list_refuses_a_volumes_name_and_a_database_directory(path):
    text = service_file(f"volumes: [files:/var/lib/mysql]\nx-stackd: {{volumes: {{shared: [{path}]}}}}", "#\n" + VOLUMES)
    assert problem_of(text).code == "spec.volume.shared"
