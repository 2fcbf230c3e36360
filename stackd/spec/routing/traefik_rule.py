"""Parser for the rule of a Traefik router, such as ``Host(`a.example`) && PathPrefix(`/api`)``, in the syntax of v2 and v3."""

from __future__ import annotations

import re
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.spec.routing.router import PathMatch, PathTest
from stackd.spec.routing.values import host_name, network, path_prefix

_TOKEN = re.compile(r"""\s*+(?:(&&|\|\||[!()])|(\w++)\s*+\(((?:\s*+(?:`[^`]*+`|"[^"]*+")\s*+,?)*+)\s*+\))""")
_ARGUMENT = re.compile(r'`([^`]*)`|"([^"]*)"')

_LITERAL = r"(?:[\w/-]|\\[./-])*+"
_LISTED_PATHS = re.compile(
    rf"\^(/{_LITERAL})(?:\((?:\?:)?({_LITERAL}(?:\|{_LITERAL})*+)\)({_LITERAL}))?"
    r"(\((?:\?:)?/\|\$\)|\((?:\?:)?/\.\*\)\?\$|\.\*\$?|\$|)"
)

MAX_ALTERNATIVES = 1_000
_MAX_DEPTH = 20

_SEGMENTS = "PathRegexp (whole segments)"
_PATH_MATCHERS = {"path": PathMatch.EXACT, "pathprefix": PathMatch.TEXT, _SEGMENTS.lower(): PathMatch.SEGMENTS}


class Condition(NamedTuple):
    """One matcher of a rule with one argument, such as ``!PathPrefix(`/api`)``."""

    matcher: str
    argument: str
    is_negated: bool


class Alternative(NamedTuple):
    """One OR branch of a Traefik rule, with the conditions that a request must meet.

    `path` is as written, and `unsupported` names the branch's matchers that stackd can't evaluate.
    """

    host: str = ""
    path: str = "/"
    is_exact: bool = False
    excluded: tuple[str, ...] = ()
    clients: tuple[str, ...] = ()
    unsupported: tuple[str, ...] = ()
    paths: tuple[PathTest, ...] = ()


Conjunctions = list[tuple[Condition, ...]]


def parse_rule(rule: str) -> list[Alternative]:
    """Parse a Traefik rule into its OR branches; a request must match one of them. Raises StackdError for a syntax error."""
    merged: dict[Alternative, tuple[str, ...]] = {}
    for one in map(_alternative, _Parser(rule).parse()):  # alternatives that differ only in ClientIP become one
        key = one._replace(clients=())
        merged[key] = (*merged.get(key, ()), *one.clients) if one.clients and merged.get(key) != () else ()
    return [key._replace(clients=clients) for key, clients in merged.items()]


def _alternative(conditions: tuple[Condition, ...]) -> Alternative:
    found = Alternative()
    for matcher, argument, is_negated in conditions:
        try:
            if (how := _PATH_MATCHERS.get(matcher.lower())) is not None:
                stripped = path_prefix(argument)
                test = PathTest(stripped if how is PathMatch.SEGMENTS else argument, how, is_negated)
                found = found._replace(paths=(*found.paths, test))
            match "path" if how is not None else matcher.lower(), is_negated:
                case "host" | "hostheader", False if not found.host:
                    found = found._replace(host=host_name(argument.strip()))
                case "path", False if found.path == "/" and not found.is_exact:
                    found = found._replace(path=argument, is_exact=how is PathMatch.EXACT)
                case "path", True:
                    found = found._replace(excluded=(*found.excluded, path_prefix(argument)))
                case "clientip", False if not found.clients:
                    found = found._replace(clients=(network(argument),))
                case _:
                    found = found._replace(unsupported=(*found.unsupported, f"{'!' * is_negated}{matcher}"))
        except StackdError:
            found = found._replace(unsupported=(*found.unsupported, f"{matcher}(`{argument[:80]}`)"))
    return found


class _Parser:
    """Recursive descent parser that produces the disjunctive normal form of a rule."""

    def __init__(self, rule: str) -> None:
        self._tokens: list[re.Match[str]] = []
        text, position = rule.strip(), 0
        while position < len(text):
            token = _TOKEN.match(text, position)
            if token is None:
                raise _syntax_error()
            self._tokens.append(token)
            position = token.end()
        self._tokens.reverse()

    def parse(self) -> Conjunctions:
        found = self._expression("||", is_negated=False, depth=0)
        if self._tokens:
            raise _syntax_error()
        return found

    def _take(self, operator: str) -> bool:
        return bool(self._tokens and self._tokens[-1][1] == operator and self._tokens.pop())

    def _expression(self, operator: str, *, is_negated: bool, depth: int) -> Conjunctions:
        operands: list[Conjunctions] = []
        while not operands or self._take(operator):
            if operator == "||":
                operands.append(self._expression("&&", is_negated=is_negated, depth=depth))
            else:
                operands.append(self._operand(is_negated=is_negated, depth=depth))
        return _join(operands, is_or=(operator == "||") != is_negated)

    def _operand(self, *, is_negated: bool, depth: int) -> Conjunctions:
        if depth > _MAX_DEPTH or not self._tokens:
            raise _syntax_error()
        if self._take("!"):
            return self._operand(is_negated=not is_negated, depth=depth + 1)
        if self._take("("):
            found = self._expression("||", is_negated=is_negated, depth=depth + 1)
            if not self._take(")"):
                raise _syntax_error()
            return found
        token = self._tokens.pop()
        arguments = [first or second for first, second in _ARGUMENT.findall(token[3] or "")]
        if not arguments:
            raise _syntax_error()
        matchers = (pair for one in arguments for pair in _simplified(token[2], one))
        return _join([[(Condition(*pair, is_negated),)] for pair in matchers], is_or=not is_negated)


def _simplified(matcher: str, argument: str) -> list[tuple[str, str]]:
    """Expand a Traefik matcher into a list of alternative matchers.

    A `PathRegexp` that only lists paths, such as `^/(api|admin)(/|$)`, becomes `Path` or `PathPrefix` matchers.
    """
    listed = _LISTED_PATHS.fullmatch(argument) if matcher.lower() == "pathregexp" else None
    if listed is None:
        return [(matcher, argument)]
    head, choices, tail, end = (part.replace("\\", "") for part in listed.groups(""))
    kind, slash = (_SEGMENTS, "/") if end.startswith("(") else ("Path" if end == "$" else "PathPrefix", "")
    return [(kind, f"{head}{choice}{tail}{slash}") for choice in choices.split("|")]


def _join(operands: list[Conjunctions], *, is_or: bool) -> Conjunctions:
    found: Conjunctions = [] if is_or else [()]
    for operand in operands:
        if (len(found) + len(operand) if is_or else len(found) * len(operand)) > MAX_ALTERNATIVES:
            raise StackdError("spec.route.bad", f"the rule has more than {MAX_ALTERNATIVES} alternatives")
        found = found + operand if is_or else [left + right for left in found for right in operand]
    return found


def _syntax_error() -> StackdError:
    return StackdError("spec.route.bad", "the rule has a syntax error")
