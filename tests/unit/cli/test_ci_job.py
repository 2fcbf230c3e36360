"""The description of a deployment from a CI job."""

import pytest

from stackd.cli.ci_job import ci_job

ACTIONS = {
    "GITHUB_SHA": "abc",
    "GITHUB_SERVER_URL": "https://git.test",
    "GITHUB_REPOSITORY": "a/b",
    "GITHUB_RUN_ID": "900",
    "GITHUB_RUN_NUMBER": "3",
}


@pytest.mark.parametrize(
    ("environment", "subject"),
    [
        ({"CI": "true"}, ""),
        ({"CI_COMMIT_SHA": "abc", "CI_PIPELINE_URL": "https://git.test/7"}, "applied by CI from abc in https://git.test/7"),
        (ACTIONS, "applied by CI from abc in https://git.test/a/b/actions/runs/900"),
        (ACTIONS | {"GITEA_ACTIONS": "true"}, "applied by CI from abc in https://git.test/a/b/actions/runs/3"),
    ],
)
def test_subject_names_the_commit_and_the_run(environment, subject):
    assert ci_job(environment).subject == subject
