"""The leader's loops that poll each source and deploy its newest commit. Start with `watcher`.

- `controller`: starts and stops one watcher for each source.
- `watcher`: the loop of one source, which reads, decides, submits and reports.
- `poll_result`: turns the outcome of a poll into the source's status.
- `commit_review`: warns about the new needs of a commit in a launched repository.
- `replaced_files`: restarts services when a mounted file of a watched directory is replaced.
- `self_healing`: undoes changes by hand after the time in `self_heal`.
"""
