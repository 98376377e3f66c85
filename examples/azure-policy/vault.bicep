// A vault without purge protection.
resource vault 'Microsoft.KeyVault/vaults@2026-02-01' = {
  name: 'unprotected'
  location: resourceGroup().location
  properties: {
    tenantId: tenant().tenantId
    sku: { family: 'A', name: 'standard' }
    enableRbacAuthorization: true
  }
}
