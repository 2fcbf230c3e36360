"""Reads the code blocks of the manual, and fails a test that leaves out one of those that it promises to follow.

A comment on the line before a block exempts it: `<!-- not run: REASON -->`, or `<!-- run by: PATH -->` if a test outside this
folder reads it. `<!-- all run by: PATH -->` says so of a whole page.
"""

import functools
import re
import textwrap
from dataclasses import dataclass, field
from pathlib import Path

import pytest
from ruamel.yaml import YAML

ROOT = Path(__file__).parents[2]
DOCS = ROOT / "docs"

_PART = re.compile(
    r"^#+ (?P<heading>[^\n]+)$"
    r"|(?:<!-- (?P<mark>(?:not run|run by): [^\n]+) -->\s*)?^ *```(?P<language>\w*)[^\n]*\n(?P<text>.*?)^ *```$",
    re.DOTALL | re.MULTILINE,
)
_PAGE_MARK = re.compile(r"<!-- all (run by: \S+) -->")
_PROMPT = "$ "


@dataclass
class Block:
    """A fenced block. `unused` has its commands, or its lines, that the test hasn't asked for yet."""

    heading: str
    language: str
    mark: str
    source: str
    unused: set[int] = field(init=False)

    def __post_init__(self):
        self.unused = set(range(len(self._entries())))

    def _entries(self):
        """Return each command with the output that a `console` block shows for it."""
        text = re.sub(r"\\\n\s*", "", self.source)
        if self.language == "console":
            return [tuple(one.strip().partition("\n")[::2]) for one in f"\n{text}".split(f"\n{_PROMPT}")[1:]]
        return [(line, "") for line in text.splitlines() if line.strip() and not line.startswith("#")]

    def commands(self, *numbers):
        """Return the commands with these numbers, or all, each with the output that the page shows."""
        entries = self._entries()
        chosen = numbers or range(len(entries))
        self.unused -= set(chosen)
        return [entries[number] for number in chosen]

    def command(self, number=0):
        return self.commands(number)[0][0]

    def left_out(self):
        return [f"{self.heading}: {self._entries()[number][0]}" for number in sorted(self.unused)]

    @property
    def text(self):
        self.unused.clear()
        return self.source

    @property
    def yaml(self):
        return YAML(typ="safe", pure=True).load(self.text)

    def shown_in(self, output, *varying):
        """Return True if the output has this block's lines; see `shows`."""
        return shows(self.text, output, *varying)


def shows(sample, output, *varying):
    """Return True if the output has a sample's lines in order, whatever the spacing. `...` and `varying` match any text."""
    anything = "|".join(map(re.escape, ("...", *varying)))
    rest = " ".join(output.split())
    for piece in (piece for line in sample.splitlines() for piece in re.split(anything, line) if piece.strip()):
        _, found, rest = rest.partition(" ".join(piece.split()))
        if not found:
            return False
    return True


class Page:
    """A page under docs/. `page["Heading"]` is the first block under a heading, and `page["Heading", 1]` the second."""

    def __init__(self, name):
        self.name = name
        self.text = (DOCS / name).read_text()
        self.blocks = list(self._read())

    def _read(self):
        heading, everywhere = "", "".join(_PAGE_MARK.findall(self.text))
        for part in _PART.finditer(self.text):
            if part["heading"]:
                heading = part["heading"]
            else:
                yield Block(heading, part["language"], part["mark"] or everywhere, textwrap.dedent(part["text"]))

    def __getitem__(self, key):
        heading, number = (key, 0) if isinstance(key, str) else key
        blocks = [block for block in self.blocks if block.heading == heading]
        assert number < len(blocks), f"{self.name} has {len(blocks)} blocks under {heading!r}"
        return blocks[number]

    def quoted(self, start):
        """Return the first inline code of the page that is `start`, or else begins with it."""
        spans = [" ".join(one.split()).replace("\\|", "|") for one in re.findall(r"`([^`]+)`", _PART.sub("", self.text))]
        found = [one for one in spans if one.startswith(start)]
        assert found, f"{self.name} doesn't quote {start!r}"
        return start if start in found else found[0]

    def due(self, *headings):
        """Return the blocks without a mark under these headings, or on the whole page."""
        return [block for block in self.blocks if not block.mark and (not headings or block.heading in headings)]

    def followed(self, *headings):
        """Decorate a long test that must use every command and file under these headings, or on the whole page."""

        def decorate(test):
            @pytest.mark.long
            @pytest.mark.needs("root", "net")
            @functools.wraps(test)
            def checked(**fixtures):
                self.blocks = list(self._read())
                test(**fixtures)
                left_out = [line for block in self.due(*headings) for line in block.left_out()]
                assert not left_out, f"the test leaves out these lines of {self.name}: {left_out}"

            checked.follows = [*getattr(test, "follows", ()), (self.name, headings)]
            return checked

        return decorate
