"""Sanitizes text from logs, stack files and commits, so that chat services don't interpret it as markup. No I/O.

A webhook's receiver is unknown, and each service has its own escapes. So the characters that form mentions, links and HTML are
replaced with similar ones or separated by an invisible one, which works for all of them.
"""

from __future__ import annotations

import re

from stackd.base.control_characters import escape_controls

_ANGLE_BRACKETS = str.maketrans("<>", "\u2039\u203a")
"""Translation table that replaces `<` and `>` with similar-looking characters, so that chat services don't interpret them as
HTML, links or mentions.
"""

_MARKUP_START = re.compile(r"@(?!sha256:)(?=\S)|\](?=[(\[:])|&(?=#?\w+;)")
"""Matches what chat services interpret: a mention, the target of a Markdown link, or an HTML entity. Image digests stay intact,
so that they can be copied.
"""


def plain_text(text: str) -> str:
    """Make untrusted text safe to post in a chat service, by neutralizing control characters, mentions, HTML, and links that
    hide their target.
    """
    return _MARKUP_START.sub("\\g<0>\N{ZERO WIDTH SPACE}", escape_controls(text).translate(_ANGLE_BRACKETS))


def plain_line(text: str) -> str:
    """Join untrusted text into one line, and neutralize the mentions, links and HTML that a chat service would interpret."""
    return plain_text(" ".join(text.splitlines()))
