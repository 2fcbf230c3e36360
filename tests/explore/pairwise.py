"""Chooses a few combinations of options in which every pair of values occurs."""

import random
from itertools import combinations, product

_ATTEMPTS = 2


def pairs_in(row, masks):
    """Return the pairs of (option, value) that take effect in a row.

    `masks` maps an (option, value) to the options that it makes irrelevant. Those count only in pairs with their masks.
    """
    masked = {option for item in row.items() for option in masks.get(item, ())}
    pairs = combinations(row.items(), 2)
    return {(a, b) for a, b in pairs if (a[0] not in masked and b[0] not in masked) or _is_masking(a, b, masks)}


def _is_masking(a, b, masks):
    return a[0] in masks.get(b, ()) or b[0] in masks.get(a, ())


def covering_rows(options, masks):
    """Return rows that together have every pair of the values in `options`. The result is always the same."""
    columns = [[(option, value) for value in values] for option, values in options.items()]
    missing = [pair for both in combinations(columns, 2) for pair in product(*both)]
    rng, rows = random.Random(0), []
    while missing:
        wanted = set(missing)

        def gain(row, wanted=wanted):
            return len(wanted & pairs_in(row, masks))

        candidates = []
        for _ in range(_ATTEMPTS):
            row = dict(column[0] for column in columns) | dict(rng.choice(missing))
            for column in rng.sample(columns, len(columns)) * 2:
                row = max((row | dict([item]) for item in rng.sample(column, len(column))), key=gain)
            candidates.append(row)
        rows.append(max(candidates, key=gain))
        if not gain(rows[-1]):
            raise ValueError("the first value of an option must mask nothing")
        covered = pairs_in(rows[-1], masks)
        missing = [pair for pair in missing if pair not in covered]
    return rows
