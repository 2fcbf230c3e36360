"""Converts the records of earlier releases, so that no other package knows their forms.

A new leader and a cluster restore commit `slices.conversion_slices` before anything else. The other modules each list the
*conversions* that one kind of record needs. A conversion is a function that rewrites a few records which must change together.

- What has been converted needs no conversion. So another leader can go on after any slice, with no record of the progress.
- The results are ordinary records of `OLDEST_LEVEL`, which the previous release can read.
- The previous release leaves old forms as they are, and may lead again while the cluster is at its level. So every new leader
  looks for them until the cluster has a higher level, which only a leader that has converted them can give it.
- The exception is a form that only a higher level can store. The leader converts to it as soon as the level has risen, and
  every new leader looks again.
"""
