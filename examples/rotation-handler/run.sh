#!/usr/bin/env bash
# Subscribes handler.py to a vault's near-expiry events, and checks that it rotates a secret.
# Needs: a testing pool, and pip install azure-identity azure-keyvault-secrets.
set -euo pipefail
export AZURE_CORE_OUTPUT=none AZURE_CORE_ONLY_SHOW_ERRORS=true
secret=(--vault-name contoso-rotation --name database)

# The handler prints its URL, and then the id of each version that it writes.
exec 3< <(exec python3 "$(dirname "$0")/handler.py")
handler=$!
trap 'kill "$handler"' EXIT
read -r -t 60 -u 3 endpoint

az group create --name contoso-rotation --location westeurope
vault="$(az keyvault create --name contoso-rotation --resource-group contoso-rotation --query id --output tsv)"
az eventgrid event-subscription create --name rotation --source-resource-id "$vault" --endpoint "$endpoint" \
    --included-event-types Microsoft.KeyVault.SecretNearExpiry

# The secret expires 60 days after the pool's current time.
created="$(az keyvault secret set "${secret[@]}" --value first --query attributes.created --output tsv)"
az keyvault secret set-attributes "${secret[@]}" --expires "$(date --utc --date "$created + 60 days" +%FT%TZ)"

mhsm clock advance 31d
read -r -t 60 -u 3 rotated
[ "$(az keyvault secret show "${secret[@]}" --query id --output tsv)" = "$rotated" ]
echo "the handler wrote $rotated"
