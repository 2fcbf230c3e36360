"""What has happened in a run, so that an allowance for an operation can end with its reason."""

SETTLED = ("(settled)",)
"""The cluster has come to rest, and was judged."""

RECOVERED = ("(recovered)",)
"""It has done so with all its nodes, and with each stack working as the newest commit asks."""

CORRECTED = ("good", "correct", "new-port", "both-good")
"""The operations that give every task of `web` a good new build."""


class Journal:
    """The names of the steps, with the marks SETTLED and RECOVERED between them."""

    def __init__(self):
        self._entries = []

    def add(self, *entries):
        self._entries += entries

    def periods(self, until):
        """Return the steps after the last entry that is in `until`, as one list for each time between two rests."""
        periods = [[]]
        for entry in self._entries:
            if entry in until:
                periods = [[]]
            elif entry in SETTLED + RECOVERED:
                periods.append([])
            else:
                periods[-1].append(entry)
        return periods

    def names(self, until):
        """Return the steps after the last entry that is in `until`."""
        return {name for period in self.periods(until) for name in period}

    def has_overlapped(self, some, others, until):
        """Return True if one of `some` and one of `others` have had no rest between them."""
        return any(set(some) & set(period) and set(others) & set(period) for period in self.periods(until))
