"""Lists what stackd's Docker API serves, from its source code, and what the differential test requests.

A request is written as `METHOD /path`, with `*` for an ID or name, and a filter as `METHOD /path?NAME`. `covered.txt` has the
requests of each scenario. Running a scenario checks its lines, so the list also speaks for the scenarios that CI doesn't run.
"""

from __future__ import annotations

import ast
import itertools
import re
from functools import cache
from pathlib import Path

import stackd
from stackd.api.agent.task_request import _AUDIT_TEXTS as TASK_REQUESTS
from stackd.docker_api.events import _NAMED as OBJECT_FILTERS

COVERED = Path(__file__).with_name("covered.txt")

_ROOT = Path(stackd.__file__).parent
_SOURCES = (
    *_ROOT.glob("docker_api/*.py"),
    *_ROOT.glob("daemon/docker_api/*.py"),
    *_ROOT.glob("manager/control/docker_api*.py"),
)

_ROUTING = {
    "path": (),
    "request.path": (),
    "api_request.path[1:]": ("swarm",),
    "path[2]": ("containers", "*"),
    "step": ("exec", "*"),
}
"""The expressions that `match` statements route by, with the path segments that precede them."""

_NOT_ROUTES = {"_inspected_kind", "ANY /containers/*"}
"""A function that only classifies requests for the Docker Engine, and a path that only nodes send to the leader."""

_FILTERED = {
    "matching_services": ("GET /services",),
    "TaskRenderer": ("GET /tasks",),
    "nodes": ("GET /nodes",),
    "files": ("GET /configs", "GET /secrets"),
    "network_filters": ("GET /networks",),
    "PruneFilters": ("POST /networks/prune",),
    "_matches_filters": ("GET /events",),
}
"""The routes of each function or class that reads filters."""

_CONTAINER_FILTERS = ("network", "is-task")

_ACTIONS = {"create", "prune", "json"}


def features_of(method, path, query):
    """Return the route and the filters of a request."""
    segments = re.sub(r"^/v[\d.]+", "", path).strip("/").split("/")
    if segments[0] == "distribution":
        segments[1:-1] = ["*"]
    elif len(segments) > 1 and segments[0] != "swarm" and (len(segments) > 2 or segments[1] not in _ACTIONS):
        segments[1] = "*"
    route, filters = f"{method} /{'/'.join(segments)}", query.get("filters")
    return {route, *(f"{route}?{name}" for name in (filters if isinstance(filters, dict) else ()))}


def served():
    """Return the routes and filters that stackd answers itself. The method is ANY where the routing doesn't name one."""
    found = {f"{method} /containers/*/{step}" for method, step in TASK_REQUESTS}
    found |= {f"GET /events?{name}" for name in OBJECT_FILTERS} | {
        f"GET /containers/json?{name}" for name in _CONTAINER_FILTERS
    }
    found |= {"GET /swarm/unlockkey", "GET /distribution/*/json"}
    for definition in (one for file in _SOURCES for one in ast.parse(file.read_text()).body):
        if isinstance(definition, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef) and definition.name not in _NOT_ROUTES:
            found |= {*_routes(definition), *_filters(definition)}
    return found - _NOT_ROUTES


def _routes(definition):
    for statement in (one for one in ast.walk(definition) if isinstance(one, ast.Match)):
        has_method = isinstance(statement.subject, ast.Tuple) and "method" in ast.unparse(statement.subject.elts[0])
        prefix = _ROUTING.get(ast.unparse(statement.subject.elts[1] if has_method else statement.subject))
        for case in statement.cases if prefix is not None else ():
            methods, pattern = case.pattern.patterns if has_method and _is_sequence(case.pattern) else (None, case.pattern)
            for path in _paths(pattern):
                names = [name for name in _words(methods) if name != "HEAD"] if methods else ["ANY"]
                yield from (f"{name} /{'/'.join((*prefix, *path))}" for name in names)


def _is_sequence(pattern):
    return isinstance(pattern, ast.MatchSequence)


def _paths(pattern):
    """Return the paths that a pattern matches. Those that only pass the request on to another `match` statement have none."""
    if isinstance(pattern, ast.MatchValue):
        return [(pattern.value.value,)]
    if not _is_sequence(pattern) or any(isinstance(one, ast.MatchStar) for one in pattern.patterns):
        return []
    return [path for path in itertools.product(*map(_words, pattern.patterns)) if path[1:] != ("*", "*")]


def _words(pattern):
    return [one.value.value for one in ast.walk(pattern) if isinstance(one, ast.MatchValue)] or ["*"]


def _filters(definition):
    calls = [one for one in ast.walk(definition) if isinstance(one, ast.Call)]
    declared = [name for call in calls if ast.unparse(call.func) == "Filters" for name in call.args[1:]]
    if definition.name == "_matches_filters":  # events accept any filter, so only those that they test count
        declared = [ast.Constant("label"), *(call.args[0] for call in calls if ast.unparse(call.func) == "filters.matches")]
    for name in (one.value for one in declared if isinstance(one, ast.Constant)):
        yield from (f"{route}?{name}" for route in _FILTERED[definition.name])


@cache
def covered():
    """Return the requests of each scenario, from `covered.txt`."""
    lines = (line.split(": ") for line in COVERED.read_text().splitlines())
    found = {}
    for request, scenarios in lines:
        for scenario in scenarios.split():
            found.setdefault(scenario, set()).add(request)
    return found


def record_covered(scenario, requests):
    """Replace the requests of one scenario in `covered.txt`."""
    covered()[scenario] = requests
    users = {request: [name for name in sorted(covered()) if request in covered()[name]] for request in all_covered()}
    order = sorted(users, key=lambda request: request.split()[::-1])
    COVERED.write_text("".join(f"{request}: {' '.join(users[request])}\n" for request in order))


def all_covered():
    return set().union(*covered().values())


def uncovered():
    """Return the served routes and filters that no scenario requests."""
    requested = all_covered()
    return sorted(served() - requested - {f"ANY {request.split()[1]}" for request in requested})
