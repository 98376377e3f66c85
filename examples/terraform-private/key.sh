#!/usr/bin/env bash
# Requests the key that main.tf creates, and prints the response and its HTTP status. It does not retry.
set -euo pipefail
token="$(curl --silent --show-error --fail --max-time 10 --header "X-IDENTITY-HEADER: $IDENTITY_HEADER" \
    "$IDENTITY_ENDPOINT?api-version=2019-08-01&resource=https://managedhsm.azure.net" \
    | python3 -c 'import json, sys; print(json.load(sys.stdin)["access_token"])')"
curl --silent --show-error --max-time 10 --write-out ' HTTP %{http_code}' --header @- \
    "https://ledger-hsm.managedhsm.azure.net/keys/entries?api-version=7.5" <<<"Authorization: Bearer $token"
