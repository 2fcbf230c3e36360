"""The RPC handlers for sources.

- `sources`: add, update, suspend, resume and remove a source, and approve a commit.
- `commit_results`: `stackd sync --commit` and `--retry`.
- `retries`: chooses the stacks for `--retry`.
- `builds`: `stackd sync --build` and `--rebuild`.
- `plans`: `stackd plan --source` and `--without`.
- `hotfixes`: `stackd approve --stack STACK --ref REF`.
- `drift`: list and undo the differences between the cluster and its file.
"""
