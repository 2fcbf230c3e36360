"""Decides which stacks of a commit are deployed, wait or are removed. Start with `decide`.

The decision is a pure function, which asks for the facts that it lacks:

- `decide`: the function, for polls, syncs, plans and hotfixes.
- `decision`: the result.
- `facts`: the questions and their answers.
- `deployer`: calls `decide` until it has every answer, and submits the result.
- `lookups`: the I/O that answers the questions.
- `baselines`: the I/O that finds what the previous release of stackd has made of the files.

The stacks to deploy, skip and remove:

- `selection`: chooses them.
- `stack_drafts`: separates changed stacks from unchanged stacks.
- `moved_stacks`: stacks that have moved to another source.
- `renamed_stacks`: stacks that the source's new location renames.
- `other_environments`: stacks that have changed only in other environments.
- `empty_commits`: an empty commit after an automatic rollback.
- `drift_correction`: undoes manual changes without a commit.
- `preview_stacks`: turns the stacks of a pull request into previews.

The reasons to wait:

- `gates`: finds the promotion, build, approval, window or image that a stack waits for.
- `stack_order`: finds the other stacks that it waits for.
- `approvals`: splits a commit into the stacks to deploy now and the stacks that wait.
- `pending_changes`: the stored approvals and consents that still count.
- `content_digests`: recognizes the same content in another commit.
- `consents`: applies a user's consents.
- `image_waits`: images that a registry doesn't have yet.

Further checks:

- `hazard_stops`: the hazards that a commit introduces.
- `commit_size`: a commit that doesn't fit into one Raft log entry.
- `global_losses`: global services that would stop on every node.
- `preview_images`: the images that a pull request may use.
- `reserved_claims`: keeps an environment from taking the claims of a later environment.
- `returned_code`: rolled-back code that a commit would deploy again.
"""
