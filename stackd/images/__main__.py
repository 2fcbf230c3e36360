"""Entry point of the subprocess that unpacks one image layer: `python -I -S .../images/__main__.py FOLDER DIGEST yes|no <
LAYER`. `yes` preserves file ownership. See unpack.py.
"""

import os
import sys

if __name__ == "__main__":
    sys.path.insert(0, __file__.rpartition("/stackd/images/")[0])
    from stackd.images.unpack import unpack

    print(unpack(*sys.argv[1:]).replace("\n", " "), flush=True)
    os._exit(0)  # skip interpreter shutdown: the standard library is outside the chroot
