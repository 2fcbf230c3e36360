"""The only way to loosen a check of the explorer, the simulator or the chaos runs."""


def exempt(extent, condition, page="specification/guarantees.md"):
    """Return `extent`, which says whether or how far the words `condition` in the manual weaken the guarantee now.

    tests/explore/test_exemptions.py looks the words up, and rejects exceptions in the explorer's checks that bypass this.
    """
    return extent
