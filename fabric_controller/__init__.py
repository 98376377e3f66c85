"""The fabric controller, which monitors, restarts, patches and replaces the pool's partitions.

The controller runs outside the HSM's trust boundary. It reaches partitions only through the enclave
interface, a small gRPC API for status and maintenance commands.
"""
