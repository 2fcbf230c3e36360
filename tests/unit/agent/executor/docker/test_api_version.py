"""The choice of the API version in which stackd talks to a Docker Engine."""

import pytest

from stackd.agent.executor.docker.engine.client import NEWEST_TESTED_API, DockerApiClient


@pytest.mark.parametrize(
    ("offered", "chosen"),
    [
        ({"ApiVersion": "1.41", "MinAPIVersion": "1.12"}, "1.41"),
        ({"ApiVersion": "1.100", "MinAPIVersion": "1.44"}, NEWEST_TESTED_API),
        ({"ApiVersion": "1.100"}, NEWEST_TESTED_API),
        ({"ApiVersion": "1.100", "MinAPIVersion": "1.90"}, "1.90"),
    ],
)
def test_api_is_no_newer_than_the_tested_one_unless_the_engine_demands_it(offered, chosen, monkeypatch, tmp_path):
    monkeypatch.setattr(DockerApiClient, "version", lambda self, api_version: offered)
    with DockerApiClient(f"unix://{tmp_path}/docker.sock") as client:
        assert client.api_version == chosen


@pytest.mark.parametrize(("host_config", "version"), [({"Umask": 0}, "1.56"), ({}, "1.51")])
def test_only_a_container_with_a_umask_is_created_with_the_newer_version(monkeypatch, host_config, version):
    urls = []
    monkeypatch.setattr(DockerApiClient, "version", lambda self, api_version: {"ApiVersion": "1.57", "MinAPIVersion": "1.44"})
    monkeypatch.setattr(DockerApiClient, "_post_json", lambda self, url, **options: urls.append(url))
    monkeypatch.setattr(DockerApiClient, "_result", lambda *arguments, **options: {})
    with DockerApiClient("unix:///nowhere.sock") as client:
        client.create_container_from_config({"HostConfig": host_config}, "web")
        assert client.newest_api == "1.57"
    assert urls == [f"http+docker://localhost/v{version}/containers/create"]
