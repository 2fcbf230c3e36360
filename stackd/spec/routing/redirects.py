"""Translation of Traefik's `redirectregex` into plain redirects for one host name.

The proxy evaluates no regular expressions from users, because one request could make them run for minutes. Instead the manager
applies the expression to a few sample URLs of the route, which shows whether it redirects the whole host or single paths.
"""

from __future__ import annotations

import re
from functools import lru_cache

from stackd.base.errors import StackdError
from stackd.spec.routing.router import RegexRedirect
from stackd.spec.routing.rules import Redirect
from stackd.spec.routing.values import location

_TOKEN = re.compile(r"(?:\\[./-]|\.|\[\^?[\w./\\-]{1,20}\]|[\w:/-])[*+?]?|\((?:\?:)?|\)\??|[|^$]", re.ASCII)
_MAX_LENGTH, _MAX_REPEATS, _MAX_CHOICES = 200, 2, 6
"""Limits on the size of a `redirectregex` expression, which keep backtracking short. No group may repeat."""

_PATH_PART = re.compile(r"/((?:[\w./-]|\((?:\?:)?[\w.|-]+\))+?)(?:/\??)?")
_ANY_SEGMENT = re.compile(r"/\(?\[[\w-]+\][*+]\)?")
_ANY_PATH = re.compile(r"(?:/\??)?(?:\(?/?\.[*+]\)?\??)?")
_GROUP = re.compile(r"\((?:\?:)?([^()]+)\)")
_REFERENCE = re.compile(r"\$(?:\{(\d)\}|(\d))")
_SAMPLES = ("/a/b?c=d", "/e")


@lru_cache(4096)
def redirects_for(rule: RegexRedirect, host: str, path: str) -> tuple[Redirect, ...]:
    """Return the redirects that `rule` causes on the route for `host` and `path`. Raises StackdError if they can't be expressed
    as a redirect of the whole route or of single paths.
    """
    pattern = _compile(rule.regex)

    def follow(target: str) -> str:
        url = f"https://{host}{target}"
        new = pattern.sub(lambda match: _expand(rule.replacement, match), url, count=1)
        return "" if new == url else location(new)

    tail = _path_part(rule.regex)
    if _ANY_PATH.fullmatch(tail):
        samples = [path.rstrip("/") + sample for sample in _SAMPLES]
        first, second = map(follow, samples)
        if first and first == second:
            return (Redirect(location=first, status=rule.status, keeps_path=False),)
        if first.endswith(samples[0]) and second == first.removesuffix(samples[0]) + samples[1]:
            return (Redirect(location=first.removesuffix(samples[0]), status=rule.status),)
        if first or second:
            raise _too_complex(rule.regex)
        paths = ["/"]
    elif literal := _PATH_PART.fullmatch(tail):
        paths = [f"/{one}{slash}" for one in _alternatives(literal[1]) for slash in ("", "/")]
    elif _ANY_SEGMENT.fullmatch(tail) and path != "/" and rule.regex.rstrip(")").endswith("$"):
        paths = [path]  # the usual way to add a slash to the route's own path
    else:
        raise _too_complex(rule.regex)
    targets = ((one, follow(one)) for one in paths)
    return tuple(Redirect(location=to, status=rule.status, keeps_path=False, path=one) for one, to in targets if to)


def _path_part(regex: str) -> str:
    """Return the path part of a `redirectregex` expression, which follows the host name, without escapes, `$` and the closing
    parentheses of enclosing groups.
    """
    rest = regex.replace("\\", "").replace("$", "").replace("[^/]", ".").split("://", 1)[-1]
    tail = re.sub(r"^.*?(?=\(?/|$)", "", rest, count=1)
    while tail.endswith(")") and tail.count(")") > tail.count("("):
        tail = tail[:-1]
    return tail


def _compile(regex: str) -> re.Pattern[str]:
    tokens = _TOKEN.findall(regex[:_MAX_LENGTH])
    repeats = sum(token[-1] in "*+" for token in tokens)
    choices = sum(token[-1] in "?|" for token in tokens)
    if "".join(tokens) != regex or repeats > _MAX_REPEATS or choices > _MAX_CHOICES:
        raise _too_complex(regex)
    try:
        return re.compile(regex)
    except re.error:
        raise _too_complex(regex) from None


def _expand(replacement: str, match: re.Match[str]) -> str:
    """Fill in Go's `${1}` and `$1`. A group that doesn't exist is empty."""
    groups = dict(enumerate((match[0], *match.groups(""))))
    return _REFERENCE.sub(lambda reference: groups.get(int(reference[1] or reference[2]), ""), replacement)


def _alternatives(text: str) -> list[str]:
    """Expand `(card|cal)dav` to `carddav` and `caldav`."""
    group = _GROUP.search(text)
    if group is None:
        return [text]
    return [text[: group.start()] + one + rest for one in group[1].split("|") for rest in _alternatives(text[group.end() :])]


def _too_complex(regex: str) -> StackdError:
    message = f'the expression "{regex[:80]}" is not supported: it must redirect a whole host name or fixed paths'
    return StackdError("spec.route.bad", message, hint="use x-stackd.route with `redirect: HOST`, or redirect in the service")
