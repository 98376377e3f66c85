"""Uploads or downloads one blob: ``blob.py upload TEXT`` or ``blob.py download``."""

import os
import sys

from azure.core.exceptions import HttpResponseError
from azure.storage.blob import BlobClient

blob = BlobClient.from_connection_string(os.environ["STORAGE_CONNECTION"], "reports", "q1.txt")
if sys.argv[1] == "upload":
    blob.upload_blob(sys.argv[2], overwrite=True)
else:
    try:
        print(blob.download_blob().readall().decode())
    except HttpResponseError as error:
        print(error.status_code, error.response.headers["x-ms-error-code"])
