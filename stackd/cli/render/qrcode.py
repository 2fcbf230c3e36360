"""Renders QR codes in the terminal, so that a link can be scanned with a phone."""

from __future__ import annotations

import io

MAX_VERSION = 10
"""Largest QR code version to render: 57 modules wide, which fits a terminal of 80 columns and holds 271 bytes."""
_BORDER = 2
"""Width of the quiet zone in modules. The standard asks for 4, but current scanners need only 2."""
_WHITE_ON_BLACK, _RESET = "\033[97;40m", "\033[0m"


def format_qr_code(text: str) -> str:
    """Return a QR code for `text` as lines of half-block characters, or "" if the text is too long."""
    import segno  # lazy import: only `stackd ui invite` needs it

    try:
        code = segno.make_qr(text, error="L")
    except segno.DataOverflowError:
        return ""
    if int(code.version) > MAX_VERSION:
        return ""
    output = io.StringIO()
    code.terminal(output, border=_BORDER, compact=True)
    # segno draws the light modules, so fixed colours keep the code dark on light in any terminal theme.
    return "\n".join(f"{_WHITE_ON_BLACK}{line}{_RESET}" for line in output.getvalue().splitlines())
