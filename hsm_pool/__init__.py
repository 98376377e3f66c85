"""The Managed HSM pool simulator.

==============  ======================================================================================
partition/      all that runs inside the HSM boundary, and the only part that attestation measures
node/           node agent, supervisor and pool creation; never sees a secret
cloud/          the gateway, sign-in and Resource Manager: Azure's host names on this machine
client/         the Python clients (public: docs/python.md)
cli/            the mhsm command
tools/          demo, rehearsal, ceremony runner, publishing of firmware
==============  ======================================================================================

Start reading at :mod:`hsm_pool.partition`.
"""

from hsm_pool.common import former_names

former_names.install()
