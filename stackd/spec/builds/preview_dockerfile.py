"""Rewrites a pull request's Dockerfile so that it names only images which the builder has checked (design/sources). No I/O.

BuildKit may read a file differently than `dockerfile` does, above all where a here-document ends. So the result is checked
as if each of its lines began an instruction, and only plain spellings pass.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Mapping
from itertools import pairwise

from stackd.base.errors import StackdError
from stackd.spec.builds.dockerfile import base_images, frontend_of, read_stages, spell_out_names
from stackd.spec.builds.preview_images import PREVIEW_LIMIT
from stackd.spec.builds.recipe import BUILT_IMAGES
from stackd.spec.nodes import shortened

CHECKED_BASES = f"{BUILT_IMAGES}preview.base"
"""The repository of the checked images during a build. No registry has it, and no stack's name leads to it."""

MAX_BYTES = 128 * 1024
MAX_LINES = 2000
MAX_OPTIONS = 80
MAX_OPTION_LENGTH = 1000

_UNUSED = f"{CHECKED_BASES}:unused"
_STOCK_FRONTEND = re.compile(r"(docker\.io/)?docker/dockerfile([:@].*)?")
_CONTROL_CHARACTER = re.compile(r"[\x00-\x08\x0b-\x1a\x1c-\x1f]")
_FIRST_INSTRUCTION = re.compile(r"\s*(ARG|FROM)\s", re.IGNORECASE)
_WITH_IMAGES = re.compile(r"\s*(?:ONBUILD\s+)*(FROM|COPY|ADD|RUN|ONBUILD)\s+(.*)", re.IGNORECASE)
_OPTION = re.compile(r"""--([a-z-]+)(?:=((?:[^"'\\]|"[^"'\\]*"|'[^"'\\]*')*))?""")
_STAGE = re.compile(r"[a-z][a-z0-9_.-]*")
_HARMLESS_OPTIONS = frozenset(
    {"platform", "chown", "chmod", "link", "parents", "exclude", "checksum", "keep-git-dir", "unpack"}
)


class PreviewDockerfile:
    """A Dockerfile for Docker's built-in frontend, which applies the cache's namespace. Raises StackdError."""

    def __init__(self, text: str, arguments: Mapping[str, str], architecture: str) -> None:
        for name in arguments:
            if name.startswith("BUILDKIT_") and name != "BUILDKIT_INLINE_CACHE":
                raise _forbid(f"set the argument {shortened(name)!a}", "remove it in the preview's overlay file")
        self._arguments = arguments
        predefined = (f"{kind}OS=linux {kind}ARCH={architecture}" for kind in ("BUILD", "TARGET"))
        self._text = f"ARG {' '.join(predefined)}\n{_without_directives(text)}"

    def images(self, target: str) -> list[str]:
        """Return the images that the stage `target` needs."""
        return base_images(self._text, self._arguments, target)

    def with_images(self, checked: Mapping[str, str]) -> str:
        """Return the text with the `checked` name of each needed image. Lines keep their numbers."""
        names = dict.fromkeys(base_images(self._text, self._arguments), _UNUSED) | dict(checked)
        _, _, text = spell_out_names(self._text, self._arguments, names).partition("\n")
        stages = read_stages(text, {})
        allowed = {"scratch", *names.values(), *map(str, range(len(stages)))}
        allowed.update(stage.name for stage in stages if _STAGE.fullmatch(stage.name))
        check_instructions(text, allowed)
        return text


def _without_directives(text: str) -> str:
    if len(text) > MAX_BYTES or text.count("\n") > MAX_LINES:
        raise _forbid(f"have a Dockerfile of over {MAX_LINES} lines or {MAX_BYTES} bytes", "move its scripts into files")
    text = text.removeprefix("\ufeff").replace("\r\n", "\n")
    frontend = frontend_of(text)
    if frontend and not _STOCK_FRONTEND.fullmatch(frontend):
        raise _forbid(f"use the frontend {shortened(frontend)!a}", "remove the `# syntax` line")
    lines = text.split("\n")
    for index, line in enumerate(lines):
        if line.strip() and not line.lstrip().startswith("#"):
            break
        lines[index] = ""
    text = "\n".join(lines)
    if not _FIRST_INSTRUCTION.match(text):  # JSON and `//` can select a frontend too
        raise _forbid("have a Dockerfile that starts with neither FROM nor ARG", "correct its first instruction")
    return text


def check_instructions(text: str, allowed: Container[str]) -> None:
    """Raise StackdError if any line, read as an instruction, may use the host, or an image or stage that isn't `allowed`."""
    if _CONTROL_CHARACTER.search(text):
        raise _forbid("have control characters in its Dockerfile", "write them as escape sequences")
    for instruction in _possible_instructions(text):
        for name in _names_in(instruction):
            if name.lower() not in allowed:
                hint = "name the image plainly in a FROM; if this line is part of a script, move that into a file"
                raise _forbid(f"use {shortened(name)!a} in {shortened(instruction.strip())!a}", hint)


def _possible_instructions(text: str) -> Iterator[str]:
    """Yield each line with its continuations, last first, unless it surely continues the line before."""
    lines = [line.rstrip(" \t") for line in text.split("\n") if line.strip() and not line.lstrip().startswith("#")]
    has_here_documents = "<<" in "".join(line.removesuffix("\\") for line in lines)
    instruction = ""
    for before, line in reversed(list(pairwise(["", *lines]))):
        instruction = line[:-1] + instruction if line.endswith("\\") else line
        is_continuation = before.endswith("\\") and not before.endswith("\\\\")  # versions differ on two backslashes
        if has_here_documents or not is_continuation:
            yield instruction


def _names_in(instruction: str) -> Iterator[str]:
    found = _WITH_IMAGES.fullmatch(instruction)
    if found is None:
        return
    if found[1].upper().startswith("ONBU") and not found[2][:1].isalpha():
        raise _forbid("give ONBUILD options", "remove them")
    words = (word[0] for word in re.finditer(r"[^ \t]+", found[2]))
    word = next(words, "")
    for _ in range(MAX_OPTIONS):
        if not word.startswith("--"):
            break
        yield from _names_in_option(word)
        word = next(words, "")
    else:
        raise _forbid(f"give one instruction {MAX_OPTIONS} options", "split the instruction")
    if word and not word[0].isprintable():  # BuildKit may take it for a space before further options
        raise _forbid(f"have an invisible character in {shortened(instruction)!a}", "remove it")
    if found[1].upper() == "ADD":
        _check_adds_local_files([word, *words])
    if found[1].upper() == "FROM":
        following = next(words, "as")
        is_script = following.isascii() and following.isalpha() and following.lower() != "as"  # from os import path
        if not is_script:
            yield word


def _check_adds_local_files(arguments: list[str]) -> None:
    """Refuse an ADD that may download. Docker does that from the host, and would hand over what its loopback ports serve."""
    text = " ".join(arguments)
    sources = " ".join(arguments[:-1])
    if text.startswith("[") or not text.isascii():  # the destination can't be told apart with certainty
        sources = text
    if re.search(r"[:$\\]", sources):
        hint = "download with `RUN curl` or `RUN wget`, and use COPY for the repository's files"
        raise _forbid(f"ADD from a URL or a variable, as in {shortened(sources)!a}", hint)


def _names_in_option(word: str) -> Iterator[str]:
    found = _OPTION.fullmatch(word[:MAX_OPTION_LENGTH])
    if found is None or found[0] != word or not word.isascii():
        raise _forbid(f"use the option {shortened(word)!a}", "write it in ASCII, without spaces and backslashes")
    option = found[1]
    value = re.sub("[\"']", "", found[2] or "")
    if option == "from":
        yield value
    elif option == "mount":
        fields = (field.partition("=") for field in value.split(","))
        yield from (name for key, _, name in fields if key.lower() == "from")
    elif option not in _HARMLESS_OPTIONS and (option, value) not in (("network", "none"), ("network", "default")):
        raise _forbid(f"use the option {shortened(word)!a}", "remove it from the Dockerfile")


def _forbid(action: str, hint: str) -> StackdError:
    return StackdError(PREVIEW_LIMIT, f"a preview's build may not {action}", hint=hint)
