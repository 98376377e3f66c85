#!/usr/bin/env bash
# The application: signs in as its managed identity, then reads or sets a secret and prints the response.
#   secret.sh VAULT [VALUE]
set -euo pipefail
token="$(curl -sSf -H "X-IDENTITY-HEADER: $IDENTITY_HEADER" \
    "$IDENTITY_ENDPOINT?api-version=2019-08-01&resource=https://vault.azure.net" \
    | sed -E 's/.*"access_token": ?"([^"]*)".*/\1/')"
curl -sS --fail-with-body -H "Authorization: Bearer $token" -H "Content-Type: application/json" \
    ${2:+-X PUT -d "{\"value\": \"$2\"}"} "https://$1.vault.azure.net/secrets/database?api-version=7.5"
