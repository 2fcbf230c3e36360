"""Commands that deploy, retry, revert and remove stacks.

A *manifest* is the definition of one stack, and a *key* is a service's name in the manifest: `web` for `shop_web`. A
*revision* records one deployment: a commit, an `apply` or a rollback. A *release* is an entry in the history of one stack.
A *revert* is an automatic rollback. A *group* is the stacks that one push has changed.

In the code, `given` is the command, and a `label` is a commit ID or a digest of the deployed files. `service.next` is a queued
version, and `service.submitted` is the service with that version applied. `service.iteration` is above 0 only for a job.

Read the modules in this order:

1. `deploy` checks a deployment, and `deployment_writer` writes its stacks and services. `job_rollbacks` keeps a rollback
   from running migrations. `repairs` undoes manual changes, and `removal` removes stacks and services.
2. `history` stores the revision, and `records` the releases. `changed_keys` and `applied_commits` add details.
3. `holds` keeps a source from deploying a definition again after its rollback.
4. `revert` rolls back a failed deployment, and `revert_plan` leaves out the services that must stay. `reinstatement`
   handles an old version that no longer works.
5. `retries` and `empty_commits` try a failed deployment again.
6. `previews` and `pull_requests` manage temporary stacks.
7. `data_rollback` and `rehearsals` deploy stacks on restored backups.
"""
