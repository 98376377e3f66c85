# A Managed HSM without public access. The first apply creates it and its private endpoint. Activation and keys use the
# data plane, so they need a second apply from the private network, with activate=true.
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

variable "activate" {
  description = "Whether to activate the HSM and create its key."
  type        = bool
  default     = false
}

data "azurerm_client_config" "current" {}

resource "azurerm_resource_group" "ledger" {
  name     = "ledger"
  location = "Sweden Central"
}

data "azurerm_key_vault" "officers" {
  name                = "contoso-vault"
  resource_group_name = "vaults"
}

resource "azurerm_key_vault_certificate" "officer" {
  count        = 3
  name         = "ledger-officer-${count.index}"
  key_vault_id = data.azurerm_key_vault.officers.id

  certificate_policy {
    issuer_parameters {
      name = "Self"
    }
    key_properties {
      key_type   = "RSA"
      key_size   = 2048
      exportable = true
      reuse_key  = false
    }
    secret_properties {
      content_type = "application/x-pem-file"
    }
    x509_certificate_properties {
      subject            = "CN=officer-${count.index}"
      key_usage          = ["keyEncipherment", "dataEncipherment"]
      validity_in_months = 24
    }
  }
}

resource "azurerm_key_vault_managed_hardware_security_module" "ledger" {
  name                          = "ledger-hsm"
  resource_group_name           = azurerm_resource_group.ledger.name
  location                      = azurerm_resource_group.ledger.location
  tenant_id                     = data.azurerm_client_config.current.tenant_id
  admin_object_ids              = [data.azurerm_client_config.current.object_id]
  sku_name                      = "Standard_B1"
  soft_delete_retention_days    = 7
  public_network_access_enabled = false

  network_acls {
    bypass         = "AzureServices"
    default_action = "Deny"
  }

  security_domain_key_vault_certificate_ids = var.activate ? azurerm_key_vault_certificate.officer[*].id : null
  security_domain_quorum                    = var.activate ? 2 : null
}

locals {
  hsm_id = azurerm_key_vault_managed_hardware_security_module.ledger.id
  roles = {
    crypto_user    = "21dbd100-6940-42c2-9190-5d6cb909625b" # creates and uses keys
    crypto_officer = "515eb02d-2335-4d2d-92f2-b1cbdf9c3778" # purges them on destroy
  }
}

resource "azurerm_virtual_network" "ledger" {
  name                = "ledger"
  resource_group_name = azurerm_resource_group.ledger.name
  location            = azurerm_resource_group.ledger.location
  address_space       = ["10.0.0.0/16"]
}

resource "azurerm_subnet" "endpoints" {
  name                 = "endpoints"
  resource_group_name  = azurerm_resource_group.ledger.name
  virtual_network_name = azurerm_virtual_network.ledger.name
  address_prefixes     = ["10.0.1.0/24"]
}

resource "azurerm_private_dns_zone" "hsm" {
  name                = "privatelink.managedhsm.azure.net"
  resource_group_name = azurerm_resource_group.ledger.name
}

resource "azurerm_private_dns_zone_virtual_network_link" "hsm" {
  name                  = "ledger"
  resource_group_name   = azurerm_resource_group.ledger.name
  private_dns_zone_name = azurerm_private_dns_zone.hsm.name
  virtual_network_id    = azurerm_virtual_network.ledger.id
}

resource "azurerm_private_endpoint" "hsm" {
  name                = "ledger-hsm"
  resource_group_name = azurerm_resource_group.ledger.name
  location            = azurerm_resource_group.ledger.location
  subnet_id           = azurerm_subnet.endpoints.id

  private_service_connection {
    name                           = "ledger-hsm"
    private_connection_resource_id = local.hsm_id
    subresource_names              = ["managedhsm"]
    is_manual_connection           = false
  }

  private_dns_zone_group {
    name                 = "default"
    private_dns_zone_ids = [azurerm_private_dns_zone.hsm.id]
  }
}

resource "azurerm_key_vault_managed_hardware_security_module_role_assignment" "deployer" {
  for_each           = var.activate ? local.roles : {}
  managed_hsm_id     = local.hsm_id
  name               = uuidv5("oid", each.key)
  scope              = "/keys"
  role_definition_id = "/Microsoft.KeyVault/providers/Microsoft.Authorization/roleDefinitions/${each.value}"
  principal_id       = data.azurerm_client_config.current.object_id
  # Destroy must remove the roles and the key while the HSM can still be reached.
  depends_on = [azurerm_private_endpoint.hsm, azurerm_private_dns_zone_virtual_network_link.hsm]
}

resource "azurerm_key_vault_managed_hardware_security_module_key" "entries" {
  count          = var.activate ? 1 : 0
  managed_hsm_id = local.hsm_id
  name           = "entries"
  key_type       = "EC-HSM"
  curve          = "P-256"
  key_opts       = ["sign", "verify"]
  depends_on     = [azurerm_key_vault_managed_hardware_security_module_role_assignment.deployer]
}
