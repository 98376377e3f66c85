"""Provisions and runs partitions from outside the trust boundary, without access to their keys.

- ``provisioning/`` creates a pool's directories, certificates and settings.
- ``supervisor_jobs/`` prepares a machine's pool, runs its processes and writes its connection file.
- ``supervision/`` starts, isolates and restarts processes. Its ``agent`` runs a partition and an etcd member.
- ``forking/`` starts a new development pool's processes from one interpreter.
- ``files/`` finds and repairs missing and damaged files in a data directory.
- ``etcd/`` finds, installs and runs etcd.

The entry points are ``supervisor`` (all processes of a machine), ``__main__`` (one node agent),
``hosted_pool`` (a Managed HSM that Resource Manager created), ``extension_pool`` (a second region),
``link_process`` (the link between two regions), ``template`` (a supervisor whose children are forks) and
``readiness`` (a probe).
"""
