"""Commit status requests in each forge's documented format, sent to a loopback server."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.base.errors import StackdError
from stackd.notify.commit_status import CommitStatus, Forge, Outcome, build_status_request, detect_forge, is_duplicate_status
from stackd.notify.http_post import send
from tests.support.servers.recording_http import recording_server

COMMIT = "8c0d2e1f9a7b5c3d8c0d2e1f9a7b5c3d8c0d2e1f"
FAILED = CommitStatus(COMMIT, Outcome.FAILED, "shop_web: exit 1")


@pytest.mark.parametrize(
    ("forge", "repository", "path", "headers", "body"),
    [
        (
            Forge.GITHUB,
            "ops/infra.git",
            f"/api/v3/repos/ops/infra/statuses/{COMMIT}",
            {"authorization": "Bearer t0k3n", "accept": "application/vnd.github+json", "x-github-api-version": "2022-11-28"},
            {"state": "failure", "context": "stackd/main", "description": "shop_web: exit 1"},
        ),
        (
            Forge.GITLAB,
            "group/team/infra.git",
            f"/api/v4/projects/group%2Fteam%2Finfra/statuses/{COMMIT}",
            {"private-token": "t0k3n"},
            {"state": "failed", "name": "stackd/main", "description": "shop_web: exit 1"},
        ),
        (
            Forge.GITEA,
            "git/ops/infra",
            f"/git/api/v1/repos/ops/infra/statuses/{COMMIT}",
            {"authorization": "token t0k3n"},
            {"state": "failure", "context": "stackd/main", "description": "shop_web: exit 1"},
        ),
    ],
)
def test_commit_status_request_matches_the_forge_api(
    forge: Forge, repository: str, path: str, headers: dict[str, str], body: dict[str, Any]
) -> None:
    with recording_server() as listener:
        send(build_status_request(forge, f"{listener.address}/{repository}", "t0k3n", "main", FAILED))
    (request,) = listener.requests
    assert (request.path, request.body) == (path, body)
    assert headers.items() <= request.headers.items()


@pytest.mark.parametrize(
    ("location", "address"),
    [
        ("https://github.com/ops/infra.git", "https://api.github.com/repos/ops/infra/statuses/"),
        ("git@github.com:ops/infra.git", "https://api.github.com/repos/ops/infra/statuses/"),
        ("ssh://git@codeberg.org:22/ops/infra", "https://codeberg.org/api/v1/repos/ops/infra/statuses/"),
        ("https://ann@gitlab.com/ops/infra.git", "https://gitlab.com/api/v4/projects/ops%2Finfra/statuses/"),
    ],
)
def test_forge_is_detected_for_well_known_hosts(location: str, address: str) -> None:
    assert build_status_request(detect_forge(location, ""), location, "t0k3n", "main", FAILED).url == address + COMMIT


@pytest.mark.parametrize("location", ["https://git.example.org/ops.git", "/srv/ops.git", "file:///srv/ops.git"])
def test_unknown_git_host_requires_an_explicit_forge(location: str) -> None:
    with pytest.raises(StackdError) as refused:
        detect_forge(location, "")
    assert refused.value.code == "news.forge"
    assert detect_forge(location, "forgejo") is Forge.FORGEJO


def test_gitlab_duplicate_status_error_is_recognized() -> None:
    said = b'{"message": "Cannot transition status via :run from :running"}'
    with recording_server() as listener:
        listener.responses = [(400, {}, said), (400, {}, b'{"message": "ref is invalid"}')]
        refusals = []
        for _ in range(2):
            with pytest.raises(StackdError) as refused:
                send(build_status_request(Forge.GITLAB, f"{listener.address}/ops/infra", "t0k3n", "main", FAILED))
            refusals.append(is_duplicate_status(refused.value))
    assert refusals == [True, False]


def test_commit_status_request_repr_hides_the_token() -> None:
    post = build_status_request(Forge.GITLAB, "https://gitlab.com/ops/infra.git", "t0k3n", "main", FAILED)
    assert "t0k3n" not in repr(post)


@pytest.mark.parametrize(
    ("forge", "location", "api", "url"),
    [
        ("", "ssh://git@ssh.github.com:443/team/ops.git", "", "https://api.github.com/repos/team/ops"),
        ("", "ssh://git@altssh.gitlab.com:443/team/ops.git", "", "https://gitlab.com/api/v4/projects/team%2Fops"),
        ("gitlab", "https://h/gitlab/team/ops", "https://h/gitlab/api/v4/", "https://h/gitlab/api/v4/projects/team%2Fops"),
        ("gitlab", "git@h:gitlab/ops.git", "https://h/gitlab/api/v4", "https://h/gitlab/api/v4/projects/gitlab%2Fops"),
        ("gitea", "ssh://git@h:2222/team/ops.git", "https://h:3000/api/v1", "https://h:3000/api/v1/repos/team/ops"),
        ("github", "https://acme.ghe.com/team/ops", "https://api.acme.ghe.com", "https://api.acme.ghe.com/repos/team/ops"),
    ],
)
def test_commit_status_api_url_is_derived_from_the_repository_url_unless_it_is_configured(
    forge: str, location: str, api: str, url: str
) -> None:
    request = build_status_request(detect_forge(location, forge), location, "t0k3n", "main", FAILED, api)
    assert request.url == f"{url}/statuses/{COMMIT}"


@pytest.mark.parametrize("api", ["https://other/api", "http://h/api", "https://h.other", "https://h@other/", "https://h:8443"])
def test_api_setting_cannot_send_the_token_to_another_server(api: str) -> None:
    with pytest.raises(StackdError, match="must be on the repository's host"):
        build_status_request(Forge.GITLAB, "https://h/team/ops", "t0k3n", "main", FAILED, api)
