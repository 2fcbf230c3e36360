"""Deploys from git repositories and directories ("sources"). Start with `watching.watcher`.

Each package imports only the packages below it in this list:

- `handlers`: the RPC handlers.
- `plans`: predicts the effect of a commit.
- `watching`: the loop that polls each source.
- `deciding`: decides which stacks of a commit are deployed, wait or are removed.
- `upgrade`: keeps an upgrade of stackd from changing a stack.
- `builds`: finds the builds that a commit needs.
- `promotion`: takes commits from another source, as production does from staging.
- `cluster_file`: applies the cluster's own settings from a commit.

The modules beside them import none of these packages:

- `commit`: a commit as one source would deploy it.
- `options`: the options of a poll, sync, plan or hotfix.
- `git_settings`, `directory_settings`: check a request to add or update a source.
- `dry_run`: finds the stacks that the cluster would refuse.
- `new_warnings`: finds the warnings that a commit has brought.
- `reports`: formats warnings and errors for a source's status.
"""
