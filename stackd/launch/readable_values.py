"""Stops a launch for each value that it would commit readable, unless that is no secret or the user has accepted it by name.

Findings name variables, and never their values.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from stackd.base.errors import StackdError
from stackd.gitops.layout.discovery import SUFFIXES, override_path
from stackd.launch import env_files
from stackd.launch.application import Application, words
from stackd.launch.build_variables import FOR_BROWSERS, has_bundler, names_given_to_builds
from stackd.launch.findings import Finding, Findings
from stackd.launch.value_shapes import has_harmless_shape
from stackd.security.sops.file import EncryptedFile
from stackd.spec.env.passwords import is_password_name

BUILD_SECRETS = "give it to the build through `build.secrets`"

_REFERENCE = re.compile(r"\$\{(\w+)\}|\$([A-Za-z_]\w*)")
_QUOTED = re.compile(r"""(["'])(.*)\1""")
_MAX_FILES = 200


@dataclass(frozen=True, slots=True)
class Readable:
    """A text that anybody who has the file `path` can read. `name` is its variable, or the path for any other text."""

    path: str
    name: str
    text: str


def readable_in(path: str, data: bytes) -> list[Readable]:
    """Return all that needs no key in a file that should be encrypted, whatever the file's own rule says."""
    try:
        file = EncryptedFile(data, path)
    except StackdError:
        return [Readable(path, path, data.decode(errors="replace"))]
    values = [Readable(path, name or path, text) for name, text in file.readable_values()]
    return values + [Readable(path, path, f"#{comment}") for comment in file.readable_comments()]


def copied_values(path: str, findings: Iterable[Finding], env_texts: Iterable[str]) -> Iterator[Readable]:
    """Yield the values that the findings write into the overlay `path`, and those from which `env_texts` make them."""
    copied = {}
    # A text with a generated password is a committed one, with a reference in place of the old password.
    for edit in (edit for finding in findings if not finding.replaced for edit in finding.edits):
        if edit.path[2:-1] in (("environment",), ("build", "args")):
            copied[edit.path[-1]] = str(edit.value)
            yield Readable(path, edit.path[-1], str(edit.value))
    for text in env_texts:
        values = env_files.values_in(text.encode())
        used = env_files.with_used_names(set(copied), text).difference(copied)
        yield from (Readable(path, name, values[name]) for name in sorted(used & values.keys()))


def review_readable(items: Sequence[Readable], public: Application, remedy: str, answers: Mapping[str, str]) -> list[Finding]:
    """Return an obstacle for each name with a value that may be secret. `remedy` says how to keep one out of git.

    The repository of `public` must have only committed files, since a value that these show counts as no secret.
    """
    listed = names_given_to_builds(answers)
    doubtful: dict[str, str] = {}
    known: dict[str, str] = {}
    for item in items:
        written = item.text.strip()
        if quoted := _QUOTED.fullmatch(written):
            written = quoted[2]
        adds_text = bool(_expanded(written, dict.fromkeys(known, "")))  # the variables that it names have had their review
        value = _expanded(written, known)
        known[item.name] = value
        if not adds_text or item.name in listed:
            continue
        if not (_is_public(item.name, value, public) or _is_shown(item.name, written, public)):
            doubtful.setdefault(item.name, item.path)
    findings = Findings(answers)
    for name, path in doubtful.items():
        subject = "Comments or other text" if name == path else name
        text = f"{subject} would be pushed readable in {path}. If that is secret, {remedy}. If not, accept it."
        findings.obstruct(f"readable:{name}", text, remedy="keep it secret, for a build with `build.secrets`")
    return findings.items


def _expanded(text: str, values: Mapping[str, str]) -> str:
    """Replace the plain references to `values`. A default, as in `${A:-text}`, stays, because the file shows it."""
    return _REFERENCE.sub(lambda found: values.get(found[1] or found[2], found[0]), text)


def _is_public(name: str, value: str, application: Application) -> bool:
    if name.startswith(FOR_BROWSERS) and any(has_bundler(application, service) for service in application.services.values()):
        return True
    if name == env_files.PROFILES and all(profile.strip() in application.profiles for profile in value.split(",")):
        return True
    if "host" in words(name) and value in application.services:
        return True
    if is_password_name(name):  # people choose passwords that look like a number, a date or a host
        return False
    return has_harmless_shape(value)


def _is_shown(name: str, value: str, public: Application) -> bool:
    """Return True if a committed file gives this variable this value. The word alone wouldn't tell that it is the password."""
    assignment = re.compile(rf"""(?<!\w){re.escape(name)}["']?[ \t]*(:?-|[=:])[ \t]*["']?{re.escape(value)}(?![^\s"'}}])""")
    paths = [*public.file.paths, *public.env_like_paths[:_MAX_FILES]]
    paths += (override_path(public.file.path, suffix) for suffix in SUFFIXES)
    paths += (build.dockerfile for build in public.builds)
    return any(assignment.search(public.repository.text(path)) for path in paths)
