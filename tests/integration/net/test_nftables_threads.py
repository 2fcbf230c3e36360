"""libnftables in several threads, as when a node starts many tasks at once."""

import subprocess
import sys

import pytest

pytestmark = pytest.mark.needs("root", "net")

SCRIPT = r"""
import subprocess
from concurrent.futures import ThreadPoolExecutor
from stackd.net.kernel.nftables import open_nft

links = "".join(f"link add b{number} type bridge\n" for number in range(30))
subprocess.run(["ip", "-batch", "-"], input=links, text=True, check=True)
open_nft().run("add table inet t; add chain inet t c; add rule inet t c iif lo accept")

def list_rules(_):
    nft = open_nft()
    listings = [nft.run("list table inet t") for _ in range(10)]
    nft.close()
    return all('iif "lo" accept' in listing for listing in listings)

with ThreadPoolExecutor(6) as pool:
    print(all(pool.map(list_rules, range(200))))
"""


def test_threads_with_their_own_contexts_can_list_rules_that_name_an_interface() -> None:
    """Without a lock, one thread frees the library's cache of interface names while another uses it."""
    done = subprocess.run(["unshare", "--net", sys.executable, "-c", SCRIPT], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "True\n", "")
