"""Reads a ref such as `tags:shop/v* <2`, and chooses the highest tag that it selects (design/sources). No I/O."""

from __future__ import annotations

import re
import shlex
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import NamedTuple

from stackd.base.errors import StackdError
from stackd.base.refs import TAGS, follows_tags
from stackd.gitops.git.remote import is_ref_name, validate_ref
from stackd.gitops.git.versions import OPERATORS, Condition, Rank, Version, parse_condition, parse_version

TAG_REFS = "refs/tags/"
PEELED = "^{}"
"""Ends the name under which git lists the commit of an annotated tag."""

PRERELEASES = "prereleases"
MAX_LENGTH = 500

MAX_LISTED = 100
"""Number of the highest tags, and of pre-releases, that a source keeps track of. A pipeline may tag every commit."""

NO_TAG = "source.ref.untagged"
DOWNGRADE = "source.ref.downgrade"

_PATTERN = re.compile(r"(?P<prefix>[^*]*?)(?P<numbers>([0-9]+\.){0,3})(?<![0-9])\*(?P<suffix>[^*]*)")
_HINT = f"to follow release tags, write a ref such as '{TAGS}v*', '{TAGS}>=1.2 <2' or '{TAGS}shop/v1.* {PRERELEASES}'"


class Tag(NamedTuple):
    name: str
    commit: str


class RunningTag(NamedTuple):
    """The tag that a source has deployed last."""

    source: str
    tag: Tag


class TagListing(NamedTuple):
    """The highest tags of a repository, in descending order. `prereleases` are left out only for being that."""

    selector: TagSelector
    selected: tuple[Tag, ...]
    prereleases: tuple[Tag, ...]


@dataclass(frozen=True, slots=True)
class TagSelector:
    """Selects the tags that consist of `prefix`, a version that meets all `conditions`, and `suffix`."""

    ref: str
    prefix: str
    suffix: str
    conditions: tuple[Condition, ...]
    has_prereleases: bool

    def version_of(self, tag: str) -> Version | None:
        """Return a tag's version, or None if the tag isn't selected."""
        if not (tag.startswith(self.prefix) and tag.endswith(self.suffix)):
            return None
        version = parse_version(self._version_text(tag))
        if version is None or (version.prerelease and not self.has_prereleases):
            return None
        if len(version.numbers) == 1 and not self.prefix and not tag.startswith("v"):
            return None  # a date or a ticket's number would outrank every release
        return version if all(condition.allows(version) for condition in self.conditions) else None

    def with_prereleases(self) -> TagSelector:
        return replace(self, has_prereleases=True)

    def rank_of(self, tag: str) -> tuple[Rank, int, str]:
        """Return the key by which selected tags are ordered. Of equal versions, v1.0.0 wins over a floating v1."""
        version = self.version_of(tag)
        assert version is not None
        return version.rank, len(version.numbers), tag

    def list_tags(self, refs: Mapping[str, str]) -> TagListing:
        """Return the highest tags in git's list of refs."""
        wider = self.with_prereleases()
        names = (ref.removeprefix(TAG_REFS) for ref in refs if ref.startswith(TAG_REFS))
        selected = []
        prereleases = []
        for name in sorted(filter(wider.version_of, names), key=wider.rank_of, reverse=True):
            tag = Tag(name, refs.get(TAG_REFS + name + PEELED, refs[TAG_REFS + name]))
            if self.version_of(name) is not None:
                selected.append(tag)
            else:
                prereleases.append(tag)
        return TagListing(self, tuple(selected[:MAX_LISTED]), tuple(prereleases[:MAX_LISTED]))

    def check_no_downgrade(self, highest: Tag, running: RunningTag) -> None:
        """Raise StackdError if `highest` is below what runs, unless the user has asked for that by excluding what runs."""
        new = self.version_of(highest.name)
        old = self.version_of(running.tag.name)
        if new is None or old is None or new.rank >= old.rank or highest.commit == running.tag.commit:
            return
        message = f"the deployed tag {running.tag.name} is no longer in the repository, and {highest.name} would be a downgrade"
        excluded = self._version_text(running.tag.name)
        if not old.prerelease:
            excluded = ".".join(map(str, old.padded[: max(3, len(old.numbers))]))  # `!=2` would exclude 2.1 too
        command = f"stackd source update {running.source} --ref {shlex.quote(f'{self.ref} !={excluded}')}"
        raise StackdError(DOWNGRADE, message, hint=f"push that tag or a higher one, or go down with `{command}`")

    def _version_text(self, tag: str) -> str:
        return tag.removeprefix(self.prefix).removesuffix(self.suffix)


def parse_selector(ref: str) -> TagSelector:
    """Parse a ref that begins with `tags:`. Raises StackdError `source.ref.bad`."""
    if len(ref) > MAX_LENGTH or not ref.isprintable():
        raise _invalid(TAGS + "...", f"it must be one line of at most {MAX_LENGTH} characters")
    words = re.findall(rf"(?:(?:{OPERATORS.pattern}) *)?[^ ,]+", ref.removeprefix(TAGS))
    if not words:
        raise _invalid(ref, "it has neither a pattern nor a range")
    conditions = []
    patterns = []
    for word in words:
        if (condition := parse_condition(word.replace(" ", ""))) is not None:
            conditions.append(condition)
        elif word != PRERELEASES:
            patterns.append(_match_pattern(ref, word))
    if len(patterns) > 1:
        raise _invalid(ref, "it has more than one pattern")
    pattern = patterns[0] if patterns else _match_pattern(ref, "*")
    if (series := parse_version(pattern["numbers"].removesuffix("."))) is not None:
        conditions.append(Condition("=", series))
    if PRERELEASES not in words and any(condition.bound.prerelease for condition in conditions):
        raise _invalid(ref, f'its range names a pre-release, which counts only with the word "{PRERELEASES}"')
    return TagSelector(ref, pattern["prefix"], pattern["suffix"], tuple(conditions), PRERELEASES in words)


def validate_source_ref(ref: str) -> str:
    """Return `ref` if it is a branch, a tag, a commit or a selector of tags. Raises StackdError `source.ref.bad`."""
    if follows_tags(ref):
        return parse_selector(ref).ref
    is_meant_as_selector = "*" in ref or OPERATORS.match(ref) is not None
    return validate_ref(ref, hint=_HINT if is_meant_as_selector else None)


def _match_pattern(ref: str, word: str) -> re.Match[str]:
    found = _PATTERN.fullmatch(word)
    if found is None or OPERATORS.match(word) or not is_ref_name(word.replace("*", "0")):
        raise _invalid(ref, f'"{word}" is neither a condition nor a pattern with one * for the version or its last numbers')
    if re.match(r"[-.]?[0-9]", found["suffix"]):
        raise _invalid(ref, f'the * in "{word}" must stand for the end of the version')
    return found


def _invalid(ref: str, cause: str) -> StackdError:
    return StackdError("source.ref.bad", f'invalid ref "{ref}": {cause}', hint=_HINT)
