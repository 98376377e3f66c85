"""The HSM partition: one process inside the trust boundary. Read its packages in this order.

1. ``core/``: pure decision logic, without I/O, for objects, roles, membership and leases.
2. ``store/``: commits changes to etcd and keeps the partition's copy of the data up to date.
3. ``runtime/``: starts the partition, obtains the pool's keys from its peers, and runs background jobs.
4. ``services/``: the request pipeline and the operations that callers can request, for any transport.
5. ``api/``: the gRPC, REST and payment servers, which translate requests into those operations.

The enclave interface, which the fabric controller calls, is in ``services/admin/controller.py``.

Supporting packages:

- ``ceremony/``: security domain ceremonies, and the short-lived child process that alone holds shares.
- ``regions/``: the handover and the messages between two regions. ``core/regions/`` merges their changes.
- ``crypto/`` and ``pki/``: key operations, X.509 certificates and PFX files.
- ``attestation/``, ``firmware/`` and ``sandbox/``: code attestation, firmware images and process isolation.
- ``self_test/``: the tests of every algorithm and stored format that a new firmware image must pass.
- ``audit/``, ``backup/`` and ``tokens/``: the audit log, the backup format and bearer token validation.
- ``payment/``: the Payment HSM, which is loaded only if it is enabled.
- ``observability/``: metrics and traces.
"""
