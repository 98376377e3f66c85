#!/usr/bin/env bash
# Revokes, restores and rotates the Managed HSM key of a storage account, and reads a blob after each step.
# Needs: the Managed HSM "contoso" in a testing pool, mhsm setup --azurite, and
# pip install azure-storage-blob. On Azure, wait instead of advancing the clock.
set -euo pipefail
export AZURE_CORE_OUTPUT=none AZURE_CORE_ONLY_SHOW_ERRORS=true
account=(--name contosodata --resource-group contoso-storage)
key=(--hsm-name contoso --name storage)
blob() { python3 "$(dirname "$0")/blob.py" "$@"; }
expect() { # EXPECTED ACTUAL
    echo "$2"
    [ "$1" = "$2" ] || { echo "expected: $1" >&2; exit 1; }
}

echo "Creating a storage account that is encrypted under a Managed HSM key"
az keyvault update-hsm --hsm-name contoso --resource-group mhsm --enable-purge-protection true
az keyvault key create "${key[@]}" --kty RSA-HSM --ops wrapKey unwrapKey
az group create --name contoso-storage --location westeurope
identity="$(az storage account create "${account[@]}" --assign-identity --query identity.principalId -o tsv)"
az keyvault role assignment create --hsm-name contoso --scope /keys/storage --assignee-object-id "$identity" \
    --role "Managed HSM Crypto Service Encryption User"
az storage account update "${account[@]}" --encryption-key-source Microsoft.Keyvault \
    --encryption-key-vault https://contoso.managedhsm.azure.net --encryption-key-name storage
az storage container create --account-name contosodata --name reports --auth-mode login
STORAGE_CONNECTION="$(az storage account show-connection-string "${account[@]}" -o tsv)"
export STORAGE_CONNECTION
blob upload "quarterly figures"
expect "quarterly figures" "$(blob download)"

echo "Disabling the key"
az keyvault key set-attributes "${key[@]}" --enabled false
mhsm clock advance 11m
expect "403 KeyVaultEncryptionKeyNotFound" "$(blob download)"

echo "Enabling the key"
az keyvault key set-attributes "${key[@]}" --enabled true
expect "quarterly figures" "$(blob download)"

echo "Rotating the key by creating a new version"
version="$(az keyvault key create "${key[@]}" --kty RSA-HSM --ops wrapKey unwrapKey --query key.kid -o tsv)"
mhsm clock advance 1d
expect "quarterly figures" "$(blob download)"
expect "$version" "$(az storage account show "${account[@]}" -o tsv \
    --query encryption.keyVaultProperties.currentVersionedKeyIdentifier)"

echo "Finding the account's identity in the audit log"
records="$(mhsm audit query --operation KeyUnwrap --key storage --result Success --json)"
grep -qF "$identity" <<<"$records"
