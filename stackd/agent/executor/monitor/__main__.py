"""Entry point of the fork server that creates each task's supervising process (its monitor): `python -I -S
.../monitor/__main__.py PLACEHOLDER`.
"""

import sys

if __name__ == "__main__":
    sys.path.insert(0, __file__.rpartition("/stackd/agent/executor/")[0])
    from stackd.agent.executor.monitor.zygote import main

    main(sys.argv[1])
