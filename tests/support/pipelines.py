"""Reads the commands of the jobs in the pipelines of `examples/ci`, with the variables that their CI system would set."""

from __future__ import annotations

import re
from collections.abc import Mapping
from pathlib import Path
from string import Template
from typing import Any, NamedTuple

from ruamel.yaml import YAML

from tests.support.fakes.oidc_issuer import OidcIssuer
from tests.support.servers.gitea import ADDRESS, REPOSITORY

EXAMPLE = Path(__file__).parents[2] / "examples" / "ci"

_INSTALL = re.compile(r'pipx? [\w .-]+ "\$STACKD_PACKAGE"')


class Event(NamedTuple):
    """What started a pipeline: a commit, of the pull request `number` or, if that is 0, of the main branch."""

    commit: str
    number: int = 0


class Job(NamedTuple):
    """A job's shell script, without the installation of stackd, and its variables."""

    script: str
    variables: dict[str, str]


def read_job(forge: str, name: str, event: Event, issuer: OidcIssuer, settings: Mapping[str, str]) -> Job:
    """Return a job of a forge's pipeline. `settings` replace the variables that a user would edit. The job gets a token of
    `issuer` only if it asks for one.
    """
    pipeline = YAML(typ="safe").load(EXAMPLE / f"{forge}.yml")
    commands, variables = (_gitlab_job if forge == "gitlab" else _actions_job)(pipeline, name, event, issuer, settings)
    return Job("\n".join(command for command in commands if not _INSTALL.fullmatch(command)), variables)


def _actions_job(
    pipeline: Any, name: str, event: Event, issuer: OidcIssuer, settings: Mapping[str, str]
) -> tuple[list[str], dict[str, str]]:
    job = pipeline["jobs"][name]
    issuer.job["event_name"] = "pull_request" if event.number else "push"
    issuer.job["ref"] = f"refs/pull/{event.number}/merge" if event.number else "refs/heads/main"
    expressions = {"github.sha": event.commit, "github.event.pull_request.number || 0": str(event.number)}
    expressions |= dict.fromkeys(("github.actor", "github.repository_owner", "secrets.REGISTRY_TOKEN"), "ann")
    expressions |= {"github.token": settings["TOKEN"], "github.event.pull_request.head.sha": event.commit}
    written = {**pipeline["env"], **job.get("env", {})}
    variables = {key: re.sub(r"\$\{\{ (.*?) \}\}", lambda found: expressions[found[1]], text) for key, text in written.items()}
    if job.get("enable-openid-connect") or job.get("permissions", {}).get("id-token") == "write":
        variables |= issuer.actions_variables
    commands = [step["run"] for step in job["steps"] if "run" in step]
    return commands, {
        **variables,
        "IMAGE": settings["IMAGE"],
        "GITHUB_STEP_SUMMARY": "summary.md",
        "GITHUB_SHA": event.commit,
        "GITHUB_RUN_ID": "12",
        "GITHUB_SERVER_URL": ADDRESS,
        "GITHUB_API_URL": f"{ADDRESS}/api/v1",
        "GITHUB_REPOSITORY": REPOSITORY,
    }


def _gitlab_job(
    pipeline: Any, name: str, event: Event, issuer: OidcIssuer, settings: Mapping[str, str]
) -> tuple[list[str], dict[str, str]]:
    job = dict(pipeline[name])
    while "extends" in job:
        job = pipeline[job.pop("extends")] | job
    predefined = {
        "CI_COMMIT_SHA": event.commit,
        "CI_DEFAULT_BRANCH": "main",
        "CI_PIPELINE_URL": f"{ADDRESS}/{REPOSITORY}/-/pipelines/12",
        "CI_MERGE_REQUEST_IID": str(event.number or ""),
        "CI_REGISTRY_IMAGE": settings["IMAGE"],
        "CI_REGISTRY": settings["IMAGE"].partition("/")[0],
        "CI_REGISTRY_USER": "ann",
        "CI_REGISTRY_PASSWORD": "ann",
    }
    written = {**pipeline["variables"], **job.get("variables", {}), **settings}
    variables = predefined | {key: Template(text).substitute(predefined) for key, text in written.items()}
    for variable, wanted in job.get("id_tokens", {}).items():
        audience = Template(wanted["aud"]).substitute(variables)
        variables[variable] = issuer.token(
            audience,
            project_id="4711",
            ref_protected=str(not event.number).lower(),
            pipeline_source="merge_request_event" if event.number else "push",
        )
    return [*job.get("before_script", ()), *job["script"]], variables
