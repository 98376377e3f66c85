"""Reads a secret as a pod does: with its service account's token, and no other credential."""

from azure.identity import WorkloadIdentityCredential
from azure.keyvault.secrets import SecretClient

secrets = SecretClient("https://contoso-vault.vault.azure.net", WorkloadIdentityCredential())
print(secrets.get_secret("kubernetes-password").value)
