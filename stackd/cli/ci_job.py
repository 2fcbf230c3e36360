"""Reads the commit and the run of the CI job that a command runs in. No I/O."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from typing import NamedTuple


class CiJob(NamedTuple):
    """The commit that a job has checked out, the URL of its run, and who has started it. All are "" outside CI."""

    commit: str = ""
    url: str = ""
    actor: str = ""

    @property
    def subject(self) -> str:
        """Return the description of the job's deployment in the history."""
        return f"applied by CI from {self.commit}{f' in {self.url}' if self.url else ''}" if self.commit else ""


def ci_job(environment: Mapping[str, str]) -> CiJob:
    """Recognize a job of GitLab CI, or of the Actions of GitHub, Forgejo or Gitea, by its variables."""
    values = defaultdict(str, environment)
    if values["CI_COMMIT_SHA"]:
        return CiJob(values["CI_COMMIT_SHA"], values["CI_PIPELINE_URL"], values["GITLAB_USER_LOGIN"])
    if not values["GITHUB_SHA"]:
        return CiJob()
    run = values["GITHUB_RUN_NUMBER" if values["GITEA_ACTIONS"] or values["FORGEJO_ACTIONS"] else "GITHUB_RUN_ID"]
    url = f"{values['GITHUB_SERVER_URL']}/{values['GITHUB_REPOSITORY']}/actions/runs/{run}" if run else ""
    return CiJob(values["GITHUB_SHA"], url, values["GITHUB_ACTOR"])
