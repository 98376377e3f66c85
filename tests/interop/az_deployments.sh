# Deploys Bicep files with az. Run it under "mhsm run", in an empty directory.
set -eu
expect() { [ "$1" = "$2" ] || { echo "expected '$1', got '$2'" >&2; exit 1; }; }

cat > main.bicep <<'BICEP'
targetScope = 'subscription'
@secure()
param password string
resource group 'Microsoft.Resources/resourceGroups@2022-09-01' = { name: 'shop', location: deployment().location }
module vault 'vault.bicep' = { scope: group, name: 'vault', params: { password: password } }
resource created 'Microsoft.KeyVault/vaults@2023-07-01' existing = { scope: group, name: 'az-deployed' }
module copy 'secret.bicep' = {
  scope: group
  name: 'copy'
  params: { name: 'copy', value: created.getSecret('db') }
  dependsOn: [vault]
}
output uri string = vault.outputs.uri
BICEP
cat > vault.bicep <<'BICEP'
@secure()
param password string
resource vault 'Microsoft.KeyVault/vaults@2023-07-01' = {
  name: 'az-deployed'
  location: resourceGroup().location
  properties: {
    tenantId: tenant().tenantId
    sku: { family: 'A', name: 'standard' }
    enableRbacAuthorization: true
    enabledForTemplateDeployment: true
  }
  resource secret 'secrets' = { name: 'db', properties: { value: password } }
}
output uri string = vault.properties.vaultUri
BICEP
cat > secret.bicep <<'BICEP'
param name string
@secure()
param value string
resource secret 'Microsoft.KeyVault/vaults/secrets@2023-07-01' = {
  name: 'az-deployed/${name}'
  properties: { value: value }
}
BICEP
cat > site.json <<'JSON'
{ // az sends this comment
  "$schema": "https://schema.management.azure.com/schemas/2019-04-01/deploymentTemplate.json#",
  "contentVersion": "1.0.0.0",
  "parameters": {"size": {"type": "int"}},
  "resources": [{"type": "Microsoft.Web/sites", "apiVersion": "2023-01-01", "name": "app",
    "location": "westeurope", "properties": {"size": "[parameters('size')]"}}]
}
JSON

expect https://az-deployed.vault.azure.net/ "$(az deployment sub create -l westeurope -f main.bicep \
    -p password=example --query properties.outputs.uri.value -o tsv)"
expect example "$(az keyvault secret show --vault-name az-deployed -n copy --query value -o tsv)"
az deployment group create -g shop -f site.json -p size=1 -o none
az deployment group what-if -g shop -f site.json -p size=2 | grep -q 'properties.size.*1.*=>.*2'
expect app "$(az deployment operation group list -g shop -n site \
    --query '[].properties.targetResource.resourceName' -o tsv)"
az deployment group create -g shop -f secret.bicep -p name=not_valid value=x 2>&1 |
    grep -q "DeploymentFailed.*az-deployed/not_valid"
az deployment group delete -g shop -n site
expect "copy secret vault" "$(az deployment group list -g shop --query "join(' ', [].name)" -o tsv)"
echo finished
