"""Provisions and runs partitions from outside the trust boundary, without access to their keys.

- ``provisioning/`` creates a pool's directories, certificates and settings.
- ``supervisor/`` prepares a machine's pool, runs its processes and writes its connection file.
- ``node_agent/`` runs one partition and its etcd member.
- ``process_control/`` starts, isolates, finds and signals processes, for both of them.
- ``forking/`` starts a new development pool's processes from one interpreter.
- ``files/`` finds and repairs missing and damaged files in a data directory.
- ``etcd/`` finds, installs and runs etcd.
- ``cloud/`` runs the gateway, further Managed HSMs and regions. Only it imports the simulated Azure cloud.

The entry points are ``supervisor`` (all processes of a machine), ``__main__`` (one node agent), ``preloader``
(a supervisor whose children are forks) and ``readiness`` (a probe).
"""
