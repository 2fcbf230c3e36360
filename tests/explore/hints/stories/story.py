"""The list of stories, and the services that they deploy."""

from collections.abc import Callable
from typing import NamedTuple


class Story(NamedTuple):
    kind: str
    tell: Callable
    needs_git: bool


STORIES = []

WEB = {"image": "web:1"}
NEWER = {"image": "web:2"}
DATA = {"volumes": ["data:/srv"]}
ONCE = {"restart_policy": {"condition": "none"}}
JOB = {"image": "job:exits-0-after-1s", "deploy": {"mode": "replicated-job", **ONCE}}
NIGHTLY = {"schedule": "0 3 * * *"}
NIGHTLY_JOB = JOB | {"x-stackd": {"run": NIGHTLY}}
BACKED_UP = WEB | DATA | {"x-stackd": {"backup": NIGHTLY}}
AFTER_JOB = {"depends_on": {"job": {"condition": "service_completed_successfully"}}}
AFTER_WEB = {"depends_on": {"web": {"condition": "service_healthy"}}}
CHECKED = {"healthcheck": {"test": ["CMD", "true"]}}


def story(kind, *, needs_git=False):
    """Register a function of a `Server` and the kind of problem that it must end."""

    def register(tell):
        STORIES.append(Story(kind, tell, needs_git))
        return tell

    return register


async def fail_release(server, kind, keys):
    """Return the problem of a release that has failed for a reason which is gone now."""
    await server.deploy(web=WEB | keys)
    server.obstruct("web:2")
    await server.deploy(web=NEWER | keys)
    problem = await server.meet(kind)
    server.obstructed.clear()
    return problem
