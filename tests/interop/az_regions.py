"""Follows Microsoft's guide to multi-region replication with az.

Run it with az's own Python, under ``mhsm run``, for an active Managed HSM named ContosoMHSM. The commands
share one process, because starting az takes longer than most of them.
"""

from az_command import az

HSM = "--hsm-name ContosoMHSM"


def regions():
    listed = az(f"keyvault region list {HSM}")
    return [(region["name"], region["isPrimary"], region["provisioningState"]) for region in listed]


PRIMARY, EXTENSION = ("local", True, "Succeeded"), ("australiaeast", False, "Succeeded")
assert regions() == [PRIMARY]
az(f"keyvault region add {HSM} --region testregion", fails=True)
az(f"keyvault region add {HSM} --region australiaeast")
assert regions() == [PRIMARY, EXTENSION]
az(f"keyvault update-hsm {HSM} --resource-group mhsm --bypass None")
assert regions() == [PRIMARY, EXTENSION]
az(f"keyvault delete {HSM}", fails=True)
az(f"keyvault region remove {HSM} --region australiaeast")
assert regions() == [PRIMARY]
print("finished")
