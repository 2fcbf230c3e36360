"""Runs one function of `steps`. Stdin has its name and arguments, and stdout gets its result and its error.

Usage: `python -I -S .../mirrors/helper/__main__.py`.
"""

import marshal
import sys

if __name__ == "__main__":
    sys.path.insert(0, __file__.rpartition("/stackd/agent/")[0])
    from stackd.agent.mirrors.helper import steps

    steps.die_with_parent()
    name, arguments, keywords = marshal.load(sys.stdin.buffer)
    try:
        marshal.dump((getattr(steps, name)(*arguments, **keywords), ""), sys.stdout.buffer)
    except OSError as error:
        marshal.dump((None, str(error)), sys.stdout.buffer)
