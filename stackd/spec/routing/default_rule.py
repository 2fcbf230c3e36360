"""Traefik's `defaultRule`: a Go template that gives a rule to the routers that have none."""

from __future__ import annotations

import re
from collections.abc import Mapping

from stackd.base.errors import StackdError
from stackd.spec.routing.traefik import ROUTER_LABEL, wants_default_router
from stackd.spec.routing.traefik_rule import parse_rule
from stackd.spec.template import FUNCTIONS, Function, TemplateError, parse, render
from stackd.spec.template.functions import Value

MAX_LENGTH = 1_000

_FUNCTIONS: Mapping[str, Function] = {
    **FUNCTIONS,
    "normalize": lambda text: "-".join(re.findall(r"[^\W_]+", text)),
    "default": lambda fallback, value: value or fallback,
    "lower": str.lower,
    "replace": lambda old, new, text: str.replace(text, old, new),
    "trimPrefix": lambda prefix, text: str.removeprefix(text, prefix),
    "trimSuffix": lambda suffix, text: str.removesuffix(text, suffix),
}


def check_default_rule(template: str) -> None:
    """Raise StackdError unless the template produces a rule for a sample service."""
    if len(template) > MAX_LENGTH:
        raise StackdError("spec.route.bad", f"it has more than {MAX_LENGTH} characters")
    try:
        parse_rule(_render(template, "shop", "shop_web", {}))
    except TemplateError as error:
        raise StackdError("spec.route.bad", str(error)) from error


def with_default_rule(labels: Mapping[str, str], template: str, stack: str, service: str) -> dict[str, str]:
    """Return a service's labels with a rule for each router that lacks one. A service that asks for Traefik without naming a
    router gets one. If the template fails for this service, its routers stay without a rule, which is reported.
    """
    options = {
        (found[1], found[2]) for name, value in labels.items() if value and (found := ROUTER_LABEL.fullmatch(name.lower()))
    }
    routers = {"default"} if wants_default_router(labels) else {name for name, _ in options if (name, "rule") not in options}
    try:
        rule = _render(template, stack, service, labels) if routers else ""
    except TemplateError:
        rule = ""
    return {**labels, **{f"traefik.http.routers.{name}.rule": rule for name in sorted(routers)}}


def _render(template: str, stack: str, service: str, labels: Mapping[str, str]) -> str:
    implied = {
        "com.docker.stack.namespace": stack,
        "com.docker.compose.project": stack,
        "com.docker.compose.service": service.removeprefix(f"{stack}_"),
    }
    context: dict[str, Value] = {"Name": service, "ContainerName": service, "Labels": {**implied, **labels}}
    return render(parse(template, _FUNCTIONS.keys()), context, _FUNCTIONS)
