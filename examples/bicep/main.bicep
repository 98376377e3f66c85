// A web app that reads its database password from a vault, through a Key Vault reference.

param location string = resourceGroup().location

@secure()
param databasePassword string

var secretsUser = '4633458b-17de-408a-b874-0445c86b69e6' // Key Vault Secrets User

resource vault 'Microsoft.KeyVault/vaults@2026-02-01' = {
  name: 'shop-${uniqueString(resourceGroup().id)}'
  location: location
  properties: {
    tenantId: tenant().tenantId
    sku: { family: 'A', name: 'standard' }
    enableRbacAuthorization: true
  }
}

resource password 'Microsoft.KeyVault/vaults/secrets@2026-02-01' = {
  parent: vault
  name: 'database'
  properties: { value: databasePassword }
}

resource identity 'Microsoft.ManagedIdentity/userAssignedIdentities@2023-01-31' = {
  name: 'shop-secrets-reader'
  location: location
}

resource canReadPassword 'Microsoft.Authorization/roleAssignments@2022-04-01' = {
  scope: password
  name: guid(password.id, identity.id, secretsUser)
  properties: {
    roleDefinitionId: subscriptionResourceId('Microsoft.Authorization/roleDefinitions', secretsUser)
    principalId: identity.properties.principalId
    principalType: 'ServicePrincipal'
  }
}

resource plan 'Microsoft.Web/serverfarms@2023-12-01' = {
  name: 'shop'
  location: location
  sku: { name: 'B1' }
}

var setting = '@Microsoft.KeyVault(SecretUri=${password.properties.secretUri})'

resource app 'Microsoft.Web/sites@2023-12-01' = {
  name: 'shop-web'
  location: location
  identity: {
    type: 'SystemAssigned, UserAssigned'
    userAssignedIdentities: { '${identity.id}': {} }
  }
  properties: {
    serverFarmId: plan.id
    keyVaultReferenceIdentity: identity.id
    siteConfig: {
      appSettings: [{ name: 'DATABASE_PASSWORD', value: setting }]
    }
  }
}

output databaseSetting string = setting
