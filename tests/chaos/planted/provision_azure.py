"""Sends five requests with Azure's SDK. The argument is "none", or the name of a bug that appears below."""

import sys
import time
from contextlib import suppress

from azure.core.exceptions import AzureError, HttpResponseError, ResourceNotFoundError
from azure.identity import DefaultAzureCredential
from azure.keyvault.keys import KeyClient
from azure.keyvault.keys.crypto import CryptographyClient
from azure.keyvault.secrets import SecretClient

BUG = sys.argv[1]
TIMEOUT = 3
ATTEMPTS = 3

credential = DefaultAzureCredential()
# The SDK would repeat a write without checking whether it has arrived.
keys = KeyClient("https://contoso.managedhsm.azure.net", credential, retry_total=0)
secrets = SecretClient("https://kv1.vault.azure.net", credential, retry_total=0)
errors = []


def call(send, retry=None, attempts=ATTEMPTS):
    """Both functions take the options of a request."""
    if errors and BUG == "cached-error":
        raise errors[0]
    attempts = {"no-retry": 1, "no-backoff": 30}.get(BUG, attempts)
    for attempt in range(attempts):
        has_no_deadline = BUG == "no-deadline" or (attempt and BUG == "retry-without-deadline")
        options = {} if has_no_deadline else {"read_timeout": TIMEOUT}
        try:
            return (retry if attempt and retry else send)(**options)
        except AzureError as error:
            is_throttled = isinstance(error, HttpResponseError) and error.status_code == 429
            is_final = isinstance(error, ResourceNotFoundError) or (is_throttled and BUG == "429-is-final")
            if is_final or attempt == attempts - 1:
                raise
            errors.append(error)
        if BUG != "no-backoff":
            time.sleep(0.5)
    raise AssertionError


def create(**options):
    return keys.create_ec_key("new", **options)


def create_if_missing(**options):
    if BUG != "blind-retry":
        with suppress(AzureError if BUG == "failed-check-is-missing" else ResourceNotFoundError):
            return keys.get_key("new", **options)
    return create(**options)


def delete(begin, name, attempts=ATTEMPTS):
    def retry(**options):
        with suppress(() if BUG == "404-after-delete" else ResourceNotFoundError):
            begin(name, **options)

    call(lambda **options: begin(name, **options), retry, attempts)


try:
    call(lambda **options: secrets.get_secret("password", **options))
except AzureError as error:
    if not isinstance(error, ResourceNotFoundError) and BUG != "failed-read-is-missing":
        raise
    call(lambda **options: secrets.set_secret("password", "new", **options))

signer = CryptographyClient(call(create, create_if_missing), credential, retry_total=0)
try:
    print(call(lambda **options: signer.sign("ES256", bytes(32), **options)).signature.hex())
except AzureError:
    if BUG != "swallowed-error":
        delete(keys.begin_delete_key, "new", 1 if BUG == "clean-up-not-retried" else ATTEMPTS)
        sys.exit("the self-test failed, and the new key was deleted")

call(lambda **options: keys.get_key("signer", **options))
delete(secrets.begin_delete_secret, "obsolete")
