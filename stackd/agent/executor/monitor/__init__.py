"""The per-task monitor process, comparable to a containerd shim. It outlives the daemon.

A monitor creates the task's namespaces and root filesystem, starts the task on request, writes its log and records its exit.
Because there is one monitor per task, this package may import only lightweight standard library modules, its own modules and
`stackd.util.syscalls`. It does the work of an OCI runtime such as crun itself, so that a host needs no other program.
"""
