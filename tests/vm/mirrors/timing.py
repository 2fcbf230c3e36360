"""Measures a failover in its parts, and what a mirror adds to a commit."""

from __future__ import annotations

import itertools
import statistics
import time

DELAY_MILLISECONDS = 400
"""Far above the time that the emulated machines need for a commit, so that the round trips can be counted."""
_SAMPLES = 40


def split_failover(survivor, died_at, first_commit):
    """Return the seconds between a node's death and the next commit, by the survivor's kernel and the database."""
    log = [(at, text) for at, text in survivor.read_kernel_log() if at > died_at]

    def find(*words):
        found = [at for at, text in log if all(word in text for word in words)]
        assert found, f"the kernel of {survivor} hasn't logged {words}"
        return found[0]

    ends = {
        "": died_at,
        "link_lost": find("conn( Connected ->"),
        "choice": find("role( Secondary -> Primary )"),
        "mount": find("EXT4-fs (drbd", "mounted filesystem"),
        "task_start": first_commit.started_at + survivor.measure_clock_offset(),
        "recovery": first_commit.confirmed_at,
    }
    parts = {part: round(end - start, 1) for (_, start), (part, end) in itertools.pairwise(ends.items())}
    return {"failover": parts | {"total": round(first_commit.confirmed_at - died_at, 1)}}


def measure_commits(trial, server, peer):
    """Return a commit's median time, how many round trips to the peer it takes, and how often each disk is flushed for it."""

    def measure_milliseconds():
        began_at = time.time()
        trial.wait_for_commits(after=began_at, count=_SAMPLES, on=server)
        return 1000 * statistics.median(commit.confirmed_at - commit.sent_at for commit in trial.ledger.sent_after(began_at))

    flushes_before = {node: node.count_flushes() for node in (server, peer)}
    commits_before = len(trial.ledger.commits)
    plain = measure_milliseconds()
    commits = len(trial.ledger.commits) - commits_before
    flushes = [round((node.count_flushes() - before) / commits, 1) for node, before in flushes_before.items()]
    with server.delaying(peer, DELAY_MILLISECONDS):
        delayed = measure_milliseconds()
    return {
        "commit_ms": round(plain),
        "delayed_commit_ms": round(delayed),
        "round_trips": round((delayed - plain) / DELAY_MILLISECONDS, 1),
        "flushes": flushes[0],
        "peer_flushes": flushes[1],
    }
