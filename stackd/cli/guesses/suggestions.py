"""Finds the commands that a rejected command line stands for. They are only printed, so a wrong guess changes nothing."""

from __future__ import annotations

import copy
import difflib
import os
import re
import shlex
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import click

from stackd.cli.checkout_sources import current_checkout
from stackd.cli.core.groups import find_command, options_of
from stackd.cli.core.options import DURATION, RejectedOption
from stackd.cli.guesses.command_line import CommandLine, is_valid, split
from stackd.cli.guesses.vocabulary import COMMANDS, ESSENTIAL_OPTIONS, KINDS, OPTIONS, VARIABLE_NOUNS, VARIABLE_VERBS, VERBS

_MIN_HASH = 4
_WORKLOADS = ("", "service", "task", "stack", "all", "env", "image", "revision")
_FILE_OPTIONS = ("-f", "--file", "--filename", "--compose-file", "-c", "-k")
_STACK_OPTIONS = ("-n", "--namespace", "-p", "--project-name", "--stack")


class Suggestion(NamedTuple):
    """A valid command line, and the typed options and services that it has no equivalent for."""

    arguments: tuple[str, ...]
    dropped: tuple[str, ...]


class _Intent(NamedTuple):
    verb: str
    kind: str
    names: list[str]


def hint_for(root: click.Group, arguments: Sequence[str]) -> str:
    """Return a hint with the commands that the user may have meant, or ""."""
    if list(arguments) == ["deploy"] and _is_deployed_from_git():
        return "to deploy this checkout, commit, run `git push`, and then `stackd sync --wait`"
    found = suggest(root, arguments)
    if not found:
        return ""
    commands = " or ".join(f"`{shlex.join(('stackd', *one.arguments))}`" for one in found)
    return f"did you mean {commands}?" + (f" (without {', '.join(found[0].dropped)})" if found[0].dropped else "")


def suggest(root: click.Group, arguments: Sequence[str]) -> list[Suggestion]:
    line = split(root, arguments)
    if not line.words or is_valid(root, arguments):
        return []
    intent = _intent_of(line)
    for templates, names in _candidates(root, line, intent):
        filled = [_fill(root, one.split(), intent._replace(names=names), copy.deepcopy(line)) for one in templates.split("|")]
        if valid := [one for one in filled if is_valid(root, one.arguments)]:
            return [one for one in valid if ESSENTIAL_OPTIONS.isdisjoint(one.dropped)]
    return []


def _intent_of(line: CommandLine) -> _Intent:
    """Read "VERB KIND NAME", "VERB KIND/NAME", "KIND VERB NAME" or a KIND alone."""
    if _changes_variable(line.words):
        return _Intent("edit", "variable", [])  # without the words, which may hold a password
    verb, *names = line.words
    kind = ""
    if verb == "rollout" and names:
        verb = names.pop(0)
        verb = f"rollout {verb}" if f"rollout {verb}" in COMMANDS else verb
    elif verb in KINDS and verb not in VERBS:
        is_listing = not names or (verb.endswith("s") and len(names) == 1 and names[0] not in VERBS)
        kind, verb = ("", verb) if is_listing and verb in COMMANDS else (KINDS[verb], "ls" if is_listing else names.pop(0))
    if verb == "get" and names and "," in names[0]:
        names[0] = "all"
    for word in names[:2]:
        prefix, slash, name = word.partition("/")
        is_kind = prefix in KINDS or word in ("all", "env", "generic")
        if not is_kind or not (slash or names[1:] or VERBS.get(verb) in ("ls", "stats")):
            break
        kind, names = kind or KINDS.get(prefix, prefix), [name] * bool(slash) + names[1:]
    if any(name == "--from" for name, _ in line.options) and (verb, kind) == ("create", "service"):
        return _Intent("run", "", [line.take("--from").rpartition("/")[2]])
    if VERBS.get(verb, verb) == "apply" and any(name in ("--git", "--repo") for name, _ in line.options):
        return _Intent("create", "source", names)
    if verb == "deploy" and len(names) == 2 and names[1].endswith((".yaml", ".yml")):
        line.options.append(("-f", names.pop()))
    if verb == "deploy" and names and (file := line.take(*_FILE_OPTIONS)):
        line.options += [("-f", file), ("-p", names.pop())]
    if verb in ("rm", "delete", "down") and line.take(*_FILE_OPTIONS):
        verb = "down"
    if verb in ("rollback", "undo") and (revision := line.take("--to", "--revision", "--to-revision")):
        return (
            _Intent("history", "", names)
            if revision.isdigit() and len(revision) < _MIN_HASH
            else _Intent("rollback", "stack", [revision])
        )
    if verb == "sync" and ("--dry-run", None) in line.options:
        line.options.remove(("--dry-run", None))
        return _Intent("plan", "source", names)
    if verb == "up" and (scaling := line.take("--scale")):
        return _Intent("scale", "", [scaling])
    if verb == "exec" and not line.program:
        verb = "shell"
    if (verb, kind, names) == ("create", "", []) and "-f" in dict(line.options):  # Compose's `create` starts nothing
        verb = "apply"
    return _Intent(VERBS.get(verb, verb), kind, names)


def _changes_variable(words: Sequence[str]) -> bool:
    """Return True for `env set` or `config:set`, and for `set env NAME=VALUE`, which names no service."""
    first, second, third, *_ = (*words[0].split(":"), *words[1:], "", "")
    if first == "config":
        return second in ("set", "unset")  # its other verbs are about config files
    if first in VARIABLE_NOUNS:
        return second in VARIABLE_VERBS
    return first in VARIABLE_VERBS and second in VARIABLE_NOUNS and "=" in third


def _candidates(root: click.Group, line: CommandLine, intent: _Intent) -> Iterator[tuple[str, list[str]]]:
    """Yield templates with the names to fill in, the most specific first."""
    verb, kind, names = intent

    def listed(key: str) -> list[tuple[str, list[str]]]:
        return [(COMMANDS[one], names) for one in ([f"{key} *"] if names else []) + [key] if one in COMMANDS]

    command, depth = find_command(root, line.words)
    if kind and (verb != "ls" or not names or f"ls {kind} *" in COMMANDS):
        yield from listed(f"{verb} {kind}") if isinstance(command, click.Group) or verb in ("scale", "stats") else ()
    is_reread = (
        line.words[0] in ("up", "down", "diff", "ls", "inspect")
        or line.words == ["config"]
        or (depth == 1 and line.words[0] != verb)
    )
    if depth and not is_reread:
        yield (
            " ".join((*line.words[:depth], "{names}")),
            names if depth == 1 and line.words[0] not in KINDS else line.words[depth:],
        )
    if kind:
        verb = "inspect" if verb == "ls" and names else verb
        yield from listed(f"{verb} {kind}")
        yield f"{kind} {verb} {{names}}", names
    if kind in _WORKLOADS or (kind == "node" and COMMANDS.get(verb, "").startswith("node")) or verb == "sync":
        yield from listed(verb)
        yield f"{verb} {{names}}", names
    if kind == "backup" and not names:
        yield "volume backup {name}", [verb]


def _fill(root: click.Group, template: list[str], intent: _Intent, line: CommandLine) -> Suggestion:
    command, depth = find_command(root, template)
    own, names = options_of(command), [*intent.names, *filter(None, [line.take("--service")])]
    line.options = [("--tail" if name == "-n" and (value or "").isdigit() else name, value) for name, value in line.options]
    if (intent.kind in _WORKLOADS or intent.kind in ("event", "route")) and intent.verb not in ("login", "create", "run"):
        names = _with_stack(line, names, next((one for one in ("--project-name", "--stack") if one in own), ""))
    words = [word for part in template for word in _expand(part, names, line)]
    options: list[str] = []
    dropped = []
    if template[:2] == ["apply", "-f"]:  # it deploys all services, also if the user has named some
        dropped += [name for name in names if name not in words]
    for name, value in line.options:
        if translated := _translate(own, name, value):
            options += translated if not ("-it" in words and name in ("-i", "-t")) else ()
        else:
            dropped.append(name)
    if command.context_settings.get("allow_interspersed_args", True):
        depth = len(words)
    return Suggestion((*words[:depth], *options, *words[depth:], *line.program), tuple(dropped))


def _with_stack(line: CommandLine, names: list[str], option: str) -> list[str]:
    """Turn a namespace or project into the command's own `option` for it, into a prefix of the name, or into the name."""
    stack = line.take(*_STACK_OPTIONS)
    names = names or [name for name in [line.take("-l", "--selector").rpartition("=")[2]] if name]
    if not stack:
        return names
    if option:
        line.options.append((option, stack))
        return names
    if not names:
        return [stack]
    return [names[0] if names[0].startswith(f"{stack}_") else f"{stack}_{names[0]}", *names[1:]]


def _expand(part: str, names: list[str], line: CommandLine) -> list[str]:
    """Return the words for one part of a template, and take the options that supply them out of `line`."""
    name, rest = names[0] if names else "NAME", names[1:]
    match part:
        case "{names}":
            return names
        case "{names!}":
            return [name, *rest]
        case "{--env-add}" | "{--label-add}":
            return [word for one in rest or ["KEY=VALUE"] for word in (part[1:-1], one)]
        case "{scaling}":
            if rest and "=" in rest[0] and "=" not in name:
                return [f"{name}_{one}" for one in rest]
            return names if "=" in name else [f"{name}={line.take('--replicas') or (rest or ['1'])[0]}"]
        case "{file}":
            files = [value for option, value in line.options if option in _FILE_OPTIONS and value]
            line.take(*_FILE_OPTIONS)
            files = files or [one for one in names if re.search("[./]", one) or os.path.isdir(one)] or ["."]
            return [word for file in files for word in ("-f", file)][1:]
    values: dict[str, Callable[[], str]] = {
        "{name}": lambda: name.partition("=")[0],
        "{service}": lambda: name.partition(".")[0],
        "{value}": lambda: (rest or ["IMAGE"])[-1].rpartition("=")[2],
        "{image}": lambda: line.take("--image") or "IMAGE",
        "{port}:{port}": lambda: "{0}:{0}".format(line.take("--port") or "80"),
        "{content}": lambda: (
            line.take("--from-file", "--file").rpartition("=")[2]
            or next((one for one in rest if one.startswith(("./", "/"))), "-")
        ),
        "{variables}": _variables_file,
        "{label}": lambda: name.rstrip("/").rpartition("/")[2].removesuffix(".git"),
        "{url}": lambda: line.take("--git", "--repo", "--url") or next((one for one in names if "/" in one), "URL"),
    }
    return [values[part]() if part in values else part]


def _is_deployed_from_git() -> bool:
    """Return True in a checkout that has a source's settings, where an `apply` would bypass that source."""
    if current_checkout() is None:
        return False
    from stackd.cli.enclosing_source import enclosing_source  # lazy import: it loads the reader of the settings
    from stackd.gitops.settings.file import SETTINGS_FILE

    return (enclosing_source(Path())[0] / SETTINGS_FILE).is_file()


def _variables_file() -> str:
    from stackd.cli.enclosing_source import encrypted_variables_file  # lazy import: it loads the reader of the settings

    return encrypted_variables_file(Path())


def _translate(own: dict[str, click.Option], name: str, value: str | None) -> list[str]:
    """Return an option as the command with the options `own` spells it, or nothing if it has no equivalent."""
    spellings = (name, OPTIONS.get(name, ""), *difflib.get_close_matches(name, own, n=1, cutoff=0.85))
    name = next((one for one in spellings if one in own), "")
    if not name or isinstance((option := own[name]).callback, RejectedOption):
        return []
    if option.is_flag:
        return [name] if value in (None, "true", "client", "server") else []
    if value is None or (name, value) in (("--tail", "all"), ("--tail", "-1")):
        return []
    if option.name == "output" and isinstance(option.type, click.Choice) and value not in option.type.choices:
        return [] if value == "wide" else ["-o", "json"]
    return [name, f"{value}s" if option.type is DURATION and value.isdigit() else value]
