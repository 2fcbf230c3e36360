"""Stack files with several services, and their releases by a `Team`."""

import asyncio
import json

from stackd.engine.slots.slots import is_live

DATA = {"volumes": ["data:/srv"]}
PUBLISHED = {"ports": ["8080:80"]}
PAUSES = {"deploy": {"update_config": {"failure_action": "pause"}}}
JOB = {"deploy": {"mode": "replicated-job", "restart_policy": {"condition": "none"}}}
MIGRATED = {"depends_on": {"migrate": {"condition": "service_completed_successfully"}}}


def stack(top=None, **services):
    """Return a stack file. A service is its image, or a pair of that and further keys."""
    pairs = {name: (given, {}) if isinstance(given, str) else given for name, given in services.items()}
    documents = {name: {"image": image, **keys} for name, (image, keys) in pairs.items()}
    return json.dumps({"x-stackd": top or {}, "services": documents, "volumes": {"data": {}}})


def images(team, name="shop"):
    """Return the image of each service's newest task that should run."""
    view = team.manager.view
    found = {}
    for service in view.services_of_stack(name):
        tasks = sorted(filter(is_live, view.tasks_of_service(service.id)), key=lambda task: task.version)
        if tasks and not service.iteration:
            found[service.name.removeprefix(f"{name}_")] = view.specs[tasks[-1].spec].spec.container.image
    return found


async def release(team, text, code, how="commit"):
    commit = await team.commit(shop=text)
    output = await (team.wait(commit, code) if how == "commit" else team.run("sync main --wait", code))
    await asyncio.sleep(60)
    return output.partition("error")[2]
