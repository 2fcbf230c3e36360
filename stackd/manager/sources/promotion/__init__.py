"""Sources that take their commits from another source (`--after`), as production does from staging.

- `commits`: reads the promoted commit, and finds its images.
- `gate`: makes single stacks wait, with `promote: stack`.
- `failure_watch`: stops a commit's promotion clock while the commit has a failure.
"""
