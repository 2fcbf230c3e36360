"""Works out what a Compose application needs in production, for `stackd launch` and `stackd import repo`. Pure.

`application` loads it from a commit, `analysis` lists the findings with their proposed answers, and `files` turns the
answers into ordinary stack files. The guesses here are only proposals: nothing in a cluster depends on them.
"""
