#!/usr/bin/env bash
# Gives a service principal roles at four scopes, and checks what each role allows and what it does not.
# The steps follow Microsoft's Key Vault RBAC guide. On Azure, each assignment can take minutes to apply.
# Needs: the Managed HSM "contoso".
set -euo pipefail
work="$(mktemp -d)"
trap 'rm -rf "$work"' EXIT
export AZURE_CORE_OUTPUT=none AZURE_CORE_ONLY_SHOW_ERRORS=true
name=contoso-rbac
subscription="/subscriptions/$AZURE_SUBSCRIPTION_ID"
group="$subscription/resourcegroups/$name"
vault="$group/providers/Microsoft.KeyVault/vaults/$name"

as_app() { AZURE_CONFIG_DIR="$work/app" az "$@"; }
grant() { az role assignment create --assignee "$app" --role "$1" --scope "$2" --query id -o tsv; }
denied() { # AZ_ARGUMENT...
    if as_app "$@" 2>"$work/error"; then echo "not denied: az $*" >&2; exit 1; fi
    grep -Eq 'Forbidden|AccessDenied' "$work/error" || { cat "$work/error" >&2; exit 1; }
}

echo "Creating a vault and a service principal"
az group create --name "$name" --location westeurope
az keyvault create --name "$name" --resource-group "$name" --enable-rbac-authorization true
credentials="$(az ad sp create-for-rbac --name "$name" --query "join(' ', [appId, password])" -o tsv)"
read -r app password <<<"$credentials"

echo "Owner of the subscription: manages the vault, but cannot use it or the Managed HSM"
owner="$(grant Owner "$subscription")"
as_app login --service-principal --username "$app" --password="$password" --tenant "$AZURE_TENANT_ID"
as_app keyvault update --name "$name" --resource-group "$name" --enabled-for-deployment true
denied keyvault secret list --vault-name "$name"
denied keyvault key list --hsm-name contoso
az role assignment delete --ids "$owner"

echo "Secrets Officer of the vault: creates secrets"
officer="$(grant "Key Vault Secrets Officer" "$vault")"
as_app keyvault secret set --vault-name "$name" --name database --value first
az role assignment delete --ids "$officer"

echo "Secrets Officer of one secret: changes only that secret"
officer="$(grant "Key Vault Secrets Officer" "$vault/secrets/database")"
as_app keyvault secret set --vault-name "$name" --name database --value second
denied keyvault secret set --vault-name "$name" --name queue --value first
az role assignment delete --ids "$officer"

echo "Key Vault Reader of the group: lists secrets, but cannot read their values"
reader="$(grant "Key Vault Reader" "$group")"
[ "$(as_app keyvault secret list --vault-name "$name" --query '[].name' -o tsv)" = database ]
denied keyvault secret show --vault-name "$name" --name database
az role assignment delete --ids "$reader"
denied keyvault secret list --vault-name "$name"

echo "A custom role: creates and backs up keys, but cannot delete them"
cat >"$work/role.json" <<END
{
  "Name": "Key Archivist",
  "Description": "Creates and backs up keys",
  "Actions": [],
  "DataActions": ["Microsoft.KeyVault/vaults/keys/create/action", "Microsoft.KeyVault/vaults/keys/backup/action"],
  "AssignableScopes": ["$subscription"]
}
END
az role definition create --role-definition "@$work/role.json"
grant "Key Archivist" "$vault" >/dev/null
as_app keyvault key create --vault-name "$name" --name signer --kty EC
as_app keyvault key backup --vault-name "$name" --name signer --file "$work/signer.backup"
denied keyvault key delete --vault-name "$name" --name signer

echo "Cleaning up"
az group delete --name "$name" --yes
az keyvault purge --name "$name"
az role definition delete --name "Key Archivist"
az ad app delete --id "$app"
echo "Each role allowed and denied the expected requests"
