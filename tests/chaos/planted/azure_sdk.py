"""A program for Azure's SDK, with one planted bug in each request. The argument "corrected" removes them."""

import sys
import uuid

from azure.core.exceptions import AzureError, ResourceNotFoundError
from azure.identity import DefaultAzureCredential
from azure.keyvault.secrets import SecretClient

corrected = sys.argv[1] == "corrected"
secrets = SecretClient("https://kv1.vault.azure.net", DefaultAzureCredential())
retries = {} if corrected else {"retry_total": 0}

# No retry.
secrets.set_secret(f"session-{uuid.uuid4()}", "value", **retries)

# A failed write is swallowed.
try:
    secrets.set_secret("token", "value", **retries)
except AzureError:
    if corrected:
        raise

# Any error is taken as "not found".
try:
    secrets.get_secret("password", **retries)
except AzureError as error:
    if corrected and not isinstance(error, ResourceNotFoundError):
        raise
    secrets.set_secret("password", "generated")

# The SDK retries a delete whose response was lost, and gets 404.
try:
    secrets.begin_delete_secret("obsolete")
except ResourceNotFoundError:
    if not corrected:
        raise
