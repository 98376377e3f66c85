# An application's identity, and two vaults that can be reached only through private endpoints.
# The identity has a role in one of their resource groups.
terraform {
  required_providers {
    azurerm = {
      source  = "hashicorp/azurerm"
      version = "~> 4.0"
    }
  }
}

provider "azurerm" {
  features {}
}

data "azurerm_client_config" "current" {}

resource "azurerm_resource_group" "team" {
  for_each = toset(["orders", "billing"])
  name     = each.key
  location = "Sweden Central"
}

locals {
  orders = azurerm_resource_group.team["orders"]
}

resource "azurerm_key_vault" "team" {
  for_each                      = azurerm_resource_group.team
  name                          = "${each.key}-secrets"
  resource_group_name           = each.value.name
  location                      = each.value.location
  tenant_id                     = data.azurerm_client_config.current.tenant_id
  sku_name                      = "standard"
  rbac_authorization_enabled    = true
  public_network_access_enabled = false
}

resource "azurerm_user_assigned_identity" "orders" {
  name                = "orders-app"
  resource_group_name = local.orders.name
  location            = local.orders.location
}

resource "azurerm_role_assignment" "orders" {
  scope                = local.orders.id
  role_definition_name = "Key Vault Secrets User"
  principal_id         = azurerm_user_assigned_identity.orders.principal_id
  principal_type       = "ServicePrincipal"
}

resource "azurerm_role_assignment" "deployer" {
  for_each             = azurerm_resource_group.team
  scope                = each.value.id
  role_definition_name = "Key Vault Secrets Officer"
  principal_id         = data.azurerm_client_config.current.object_id
}

resource "azurerm_virtual_network" "orders" {
  name                = "orders"
  resource_group_name = local.orders.name
  location            = local.orders.location
  address_space       = ["10.0.0.0/16"]
}

resource "azurerm_subnet" "endpoints" {
  name                 = "endpoints"
  resource_group_name  = local.orders.name
  virtual_network_name = azurerm_virtual_network.orders.name
  address_prefixes     = ["10.0.1.0/24"]
}

resource "azurerm_private_endpoint" "vault" {
  for_each            = azurerm_key_vault.team
  name                = each.value.name
  resource_group_name = local.orders.name
  location            = local.orders.location
  subnet_id           = azurerm_subnet.endpoints.id

  private_service_connection {
    name                           = "vault"
    private_connection_resource_id = each.value.id
    subresource_names              = ["vault"]
    is_manual_connection           = false
  }
}

resource "azurerm_monitor_diagnostic_setting" "audit" {
  name                       = "audit"
  target_resource_id         = azurerm_key_vault.team["orders"].id
  log_analytics_workspace_id = "${local.orders.id}/providers/Microsoft.OperationalInsights/workspaces/security"

  enabled_log {
    category = "AuditEvent"
  }
}

resource "azurerm_management_lock" "identity" {
  name       = "in-use"
  scope      = azurerm_user_assigned_identity.orders.id
  lock_level = "CanNotDelete"
}
