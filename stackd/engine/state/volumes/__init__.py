"""The data in volumes and host folders: which mounts have data, where its copies are, and how it is backed up.

A *copy* is a volume or host folder on one node, and its record is a `Volume`. The copy's *holders* are the replicas whose
data it contains. Data *pins* a replica if the replica must not start on a node without that data. The *target* of a mount
is its path in the container, whereas a *backup target* is a place for snapshots. A name with `{{` is a template. Managers
expand `data-{{.Task.Slot}}` (`slot_volumes`), but record names such as `data-{{.Node.Hostname}}` unexpanded.

`service.submitted` is a service with its newest version, even if that version is still queued behind a dependency.
`spec.lifecycle` is set if a service follows Compose's rules instead of Swarm's.

Read the modules in this order:

1. `persistent_volumes` finds the data in a task spec, and `slot_volumes` names the volumes of each replica.
2. `task_data` decides which data pins a replica. `disposable` and `scratch_folders` have the exceptions.
3. `copies` compares the record of a copy with the node's disk.
4. `service_data` says which data two versions, services or environments have in common, and `written_directories` which
   directories two running tasks write to.
5. `backup_scope`, `backup_folders` and `backup_pauses` decide which data is backed up. `restore_history` and `missing_volumes`
   decide when a new volume waits for a restore.
6. `stack_data` serves rehearsals and rollbacks with data, and `layers` covers files outside any volume.

The rules count different kinds of mounts on purpose: making them agree would change how deployed stack files behave.
"""
