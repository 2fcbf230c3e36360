"""The netlink codec's first use of pyroute2."""

from __future__ import annotations

import subprocess
import sys

FIRST_USE = """
import sys, time
from concurrent.futures import ThreadPoolExecutor
from stackd.net.kernel.codec import REQUEST, encode

def first_use(number):
    time.sleep(number * 0.005)  # some threads arrive while the first is halfway through its imports
    return encode("NFT_MSG_GETGEN", REQUEST, {})

sys.setswitchinterval(0.0001)
with ThreadPoolExecutor(40) as pool:
    print(len(set(pool.map(first_use, range(40)))))
"""


def test_several_threads_can_encode_their_first_netlink_message_at_once() -> None:
    done = subprocess.run([sys.executable, "-c", FIRST_USE], capture_output=True, text=True, check=False)
    assert done.stdout == "1\n", done.stderr


def test_pyroute2_stays_usable_for_other_code_in_the_process() -> None:
    subprocess.run([sys.executable, "-c", FIRST_USE + "from pyroute2 import IPRoute"], check=True)
