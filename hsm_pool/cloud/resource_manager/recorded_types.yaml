# How recorded types differ from the general rules in providers/recorded.py. recorded_types.py reads this table.
# Sources: the requests, accepted statuses and required fields of Terraform's azurerm 3.62 and 4.74, and of az.
#
# Names omit "Microsoft." and ignore case. A row of "types" can have:
#   properties  defaults for missing properties. NAME? applies only to objects that exist, or to each item of a list
#   instances   the children of this type that Azure creates with their parent, and their properties. "*" is any name
#   actions     the result of each POST action
#   actions_by_kind  the results that differ for a resource of this kind
#   singleton   the initial body of a child whose path ends with its type
#   deleted_as  the type under which a deleted resource is listed in its location, until it is purged
#   omitted     the fields and properties that a response omits if they have this value
#   id_type     the last type in the id that a response shows, if it differs from the request's
#   unique      whether a name check in the namespace looks at this type
#
# Strings can contain $Name, $name (in lowercase), $root (the top-level name), $revision (N of NAME;rev=N, or 1),
# $location and the placeholders $key, $word, $guid and $address.
# Every invented value must contain a placeholder, so that deployments can track it.
# "@a.b" copies a property of the resource, or in "instances" of its parent. {$base64: TEXT} encodes a string.

types:
  ApiManagement/service:
    unique: true
    deleted_as: deletedservices
    properties:
      gatewayUrl: https://$name.azure-api.net
      developerPortalUrl: https://$name.developer.azure-api.net
      managementApiUrl: https://$name.management.azure-api.net
  ApiManagement/service/apis:
    properties: {apiRevision: $revision}
  ApiManagement/service/portalsettings:
    instances: {signin: {enabled: false}, signup: {enabled: false}, delegation: {}}
  ApiManagement/service/tenant:
    instances: {access: {enabled: false}}
  App/containerApps:
    properties:
      outboundIpAddresses: [$address]
      latestRevisionName: $name--$word
      latestRevisionFqdn: $name--$word.$location.azurecontainerapps.io
      configuration?:
        ingress?: {fqdn: $name.$word.$location.azurecontainerapps.io}
  App/managedEnvironments:
    properties: {defaultDomain: $word.$location.azurecontainerapps.io, staticIp: $address}
  AppConfiguration/configurationStores:
    omitted: {encryption: {keyVaultProperties: {}}}
    unique: true
    properties: {endpoint: "https://$name.azconfig.io"}
    actions:
      listKeys:
        value:
          - &configuration-key
            name: Primary
            readOnly: false
            id: $key
            value: $key
            connectionString: Endpoint=https://$name.azconfig.io;Id=$key;Secret=$key
          - {<<: *configuration-key, name: Secondary}
          - {<<: *configuration-key, name: Primary Read Only, readOnly: true}
          - {<<: *configuration-key, name: Secondary Read Only, readOnly: true}
  Cache/redis:
    unique: true
    properties:
      hostName: $name.redis.cache.windows.net
      port: 6379
      sslPort: 6380
      redisConfiguration: {}
  Cache/redisEnterprise:
    properties: {hostName: $name.$location.redis.azure.net, resourceState: Running}
  Cache/redisEnterprise/databases:
    properties: {port: 10000, resourceState: Running}
  Cdn/profiles/customDomains:
    properties: {deploymentStatus: Succeeded, domainValidationState: Approved, validationProperties: {validationToken: $word}}
  CognitiveServices/accounts:
    properties: {endpoint: "https://$word.cognitiveservices.azure.com/"}
  Compute/virtualMachines:
    omitted: {additionalCapabilities: {}}
    properties: {vmId: $guid}
  Compute/virtualMachineScaleSets:
    omitted: {additionalCapabilities: {}}
  ContainerRegistry/registries:
    unique: true
    properties:
      loginServer: $name.azurecr.io
      adminUserEnabled: false
      publicNetworkAccess: Enabled
      zoneRedundancy: Disabled
    actions:
      listCredentials:
        username: $name
        passwords: &passwords [{name: password, value: $key}, {name: password2, value: $key}]
  ContainerService/managedClusters:
    properties:
      fqdn: $word.hcp.$location.azmk8s.io
      currentKubernetesVersion: "@kubernetesVersion"
      oidcIssuerProfile?: {issuerURL: "https://$location.oic.prod-aks.azure.com/$guid/"}
    actions:
      listClusterUserCredential:
        kubeconfigs:
          - name: clusterUser
            value: &kubeconfig
              $base64: |
                apiVersion: v1
                kind: Config
                clusters: [{name: "$name", cluster: {server: "https://not-simulated.invalid"}}]
                users: [{name: "$name", user: {token: $key}}]
                contexts: [{name: "$name", context: {cluster: "$name", user: "$name"}}]
                current-context: "$name"
      listClusterAdminCredential:
        kubeconfigs: [{name: clusterAdmin, value: *kubeconfig}]
  Databricks/workspaces:
    properties: {workspaceId: $word, workspaceUrl: $word.azuredatabricks.net}
  DataProtection/backupVaults/backupInstances:
    properties: {currentProtectionState: ProtectionConfigured}
  DBforMariaDB/servers:
    properties: {fullyQualifiedDomainName: $name.mariadb.database.azure.com, userVisibleState: Ready}
  DBforMySQL/flexibleServers:
    unique: true
    omitted: {identity: {type: None}}
    properties:
      fullyQualifiedDomainName: $name.mysql.database.azure.com
      state: Ready
      network: {publicNetworkAccess: Enabled}
      storage?: {autoGrow: Enabled, autoIoScaling: Disabled, logOnDisk: Disabled}
  DBforMySQL/flexibleServers/configurations: &server-parameters
    instances: {"*": {value: $word, defaultValue: $word}}
  DBforMySQL/servers:
    properties: {fullyQualifiedDomainName: $name.mysql.database.azure.com, userVisibleState: Ready}
  DBforPostgreSQL/flexibleServers:
    unique: true
    properties: {fullyQualifiedDomainName: $name.postgres.database.azure.com, state: Ready}
  DBforPostgreSQL/flexibleServers/configurations: *server-parameters
  DBforPostgreSQL/servers:
    properties: {fullyQualifiedDomainName: $name.postgres.database.azure.com, userVisibleState: Ready}
  DocumentDB/databaseAccounts:
    properties:
      documentEndpoint: https://$name.documents.azure.com:443/
      locations?: {id: $word, provisioningState: Succeeded, documentEndpoint: "https://$word.documents.azure.com:443/"}
      failoverPolicies: "@locations"
      readLocations: "@locations"
      writeLocations: "@locations"
    actions:
      readonlykeys: {primaryReadonlyMasterKey: $key, secondaryReadonlyMasterKey: $key}
      listConnectionStrings:
        connectionStrings:
          - &cosmos-sql
            description: Primary SQL Connection String
            connectionString: AccountEndpoint=https://$name.documents.azure.com:443/;AccountKey=$key;
          - {<<: *cosmos-sql, description: Secondary SQL Connection String}
          - {<<: *cosmos-sql, description: Primary Read-Only SQL Connection String}
          - {<<: *cosmos-sql, description: Secondary Read-Only SQL Connection String}
          - &cosmos-mongo
            description: Primary MongoDB Connection String
            connectionString: mongodb://$name:$key@$name.mongo.cosmos.azure.com:10255/?ssl=true
          - {<<: *cosmos-mongo, description: Secondary MongoDB Connection String}
    actions_by_kind:
      MongoDB:
        listConnectionStrings:
          connectionStrings:
            - *cosmos-mongo
            - {<<: *cosmos-mongo, description: Secondary MongoDB Connection String}
            - {<<: *cosmos-mongo, description: Primary Read-Only MongoDB Connection String}
            - {<<: *cosmos-mongo, description: Secondary Read-Only MongoDB Connection String}
  DocumentDB/databaseAccounts/sqlDatabases/throughputSettings: &throughput
    instances:
      default:
        resource: {throughput: "@options.throughput", autoscaleSettings: "@options.autoscaleSettings"}
  DocumentDB/databaseAccounts/sqlDatabases/containers/throughputSettings: *throughput
  DocumentDB/databaseAccounts/mongodbDatabases/throughputSettings: *throughput
  DocumentDB/databaseAccounts/mongodbDatabases/collections/throughputSettings: *throughput
  DocumentDB/databaseAccounts/tables/throughputSettings: *throughput
  EventGrid/topics:
    properties: {endpoint: "https://$name.$word.eventgrid.azure.net/api/events"}
  EventHub/namespaces:
    unique: true
    properties:
      <<: &messaging {serviceBusEndpoint: "https://$name.servicebus.windows.net:443/", status: Active}
      maximumThroughputUnits: 0
  EventHub/namespaces/authorizationRules: &root-rule
    instances:
      RootManageSharedAccessKey: {rights: [Listen, Manage, Send]}
    actions: &rule-keys
      listKeys:
        keyName: $Name
        primaryKey: $key
        secondaryKey: $key
        primaryConnectionString: &bus Endpoint=sb://$root.servicebus.windows.net/;SharedAccessKeyName=$Name;SharedAccessKey=$key
        secondaryConnectionString: *bus
  EventHub/namespaces/eventhubs/authorizationRules: {actions: *rule-keys}
  EventHub/namespaces/networkRuleSets: &network-rules
    instances:
      default: {defaultAction: Allow, publicNetworkAccess: "@publicNetworkAccess"}
  Insights/components:
    properties:
      AppId: $guid
      InstrumentationKey: $guid
      ConnectionString: InstrumentationKey=$guid;IngestionEndpoint=https://not-simulated.invalid/
  Insights/components/currentbillingfeatures:
    singleton:
      CurrentBillingFeatures: [Basic]
      DataVolumeCap: {Cap: 100, StopSendNotificationWhenHitCap: false}
  Insights/diagnosticSettingsCategories:
    instances:
      AllMetrics: {categoryType: Metrics}
      NotSimulated: {categoryType: Logs, categoryGroups: [allLogs]}
  MachineLearningServices/workspaces:
    properties: {workspaceId: $guid, discoveryUrl: "https://$location.api.azureml.ms/discovery"}
  Network/dnsZones:
    properties: {nameServers: [$word.invalid.]}
  Network/dnsZones/SOA: &start-of-authority
    instances:
      "@":
        fqdn: $root.
        ttl: 3600
        soaRecord:
          host: $word.invalid
          email: $word.invalid
          serialNumber: 1
          refreshTime: 3600
          retryTime: 300
          expireTime: 2419200
          minimumTtl: 10
  Network/loadBalancers:
    properties: {backendAddressPools: [], inboundNatPools: [], inboundNatRules: [], loadBalancingRules: [], probes: []}
  Network/networkInterfaces:
    properties:
      ipConfigurations?: {properties: {privateIPAddress: $address}}
  Network/privateDnsZones/A: &record
    properties: {fqdn: $name.$root.}
  Network/privateDnsZones/CNAME: *record
  Network/privateDnsZones/SOA: *start-of-authority
  Network/publicIPAddresses:
    properties: {ipAddress: $address}
  OperationalInsights/workspaces:
    properties: {customerId: $guid}
    actions:
      sharedKeys: {primarySharedKey: $key, secondarySharedKey: $key}
  Search/searchServices:
    unique: true
    properties: {endpoint: "https://$name.search.windows.net"}
    actions:
      listQueryKeys: {value: [{name: $word, key: $key}]}
  ServiceBus/namespaces: {unique: true, properties: *messaging}
  ServiceBus/namespaces/authorizationRules: *root-rule
  ServiceBus/namespaces/networkRuleSets: *network-rules
  ServiceBus/namespaces/queues/authorizationRules: {actions: *rule-keys}
  ServiceBus/namespaces/topics/authorizationRules: {actions: *rule-keys}
  ServiceBus/namespaces/topics/subscriptions:
    omitted: {clientAffineProperties: {}}
  SignalRService/signalR:
    unique: true
    properties: {hostName: $name.service.signalr.net}
  Sql/servers:
    unique: true
    properties: {fullyQualifiedDomainName: $name.database.windows.net}
  Sql/servers/auditingSettings: &auditing
    properties: {storageAccountSubscriptionId: 00000000-0000-0000-0000-000000000000}
    instances: {default: {state: Disabled}}
  Sql/servers/connectionPolicies:
    instances: {default: {connectionType: Default}}
  Sql/servers/extendedAuditingSettings: *auditing
  Sql/servers/securityAlertPolicies: &disabled
    instances: {default: {state: Disabled}}
  Sql/servers/sqlVulnerabilityAssessments: *disabled
  Sql/servers/databases:
    properties: {currentBackupStorageRedundancy: "@requestedBackupStorageRedundancy"}
  Sql/servers/databases/backupLongTermRetentionPolicies: &default
    instances: {default: {}}
  Sql/servers/databases/backupShortTermRetentionPolicies:
    instances: {default: {retentionDays: 7}}
  Sql/servers/databases/extendedAuditingSettings: *auditing
  Sql/servers/databases/geoBackupPolicies:
    instances: {default: {state: Enabled}}
  Sql/servers/databases/securityAlertPolicies: *disabled
  Sql/servers/databases/transparentDataEncryption:
    instances: {current: {state: Enabled}}
  Storage/storageAccounts:
    properties:
      primaryEndpoints:
        blob: https://$name.blob.core.windows.net/
        dfs: https://$name.dfs.core.windows.net/
        file: https://$name.file.core.windows.net/
        queue: https://$name.queue.core.windows.net/
        table: https://$name.table.core.windows.net/
        web: https://$name.web.core.windows.net/
  Storage/storageAccounts/blobServices: *default
  Storage/storageAccounts/fileServices: *default
  Storage/storageAccounts/queueServices: *default
  Storage/storageAccounts/tableServices: *default
  Synapse/workspaces/sqlPools:
    properties: {status: Online}
  Web/sites:
    unique: true
    properties: &site
      defaultHostName: $name.azurewebsites.net
      hostNames: [$name.azurewebsites.net]
      customDomainVerificationId: $word
      keyVaultReferenceIdentity: SystemAssigned
      outboundIpAddresses: $address
      possibleOutboundIpAddresses: $address
      enabled: true
      sku: $word
      state: Running
  Web/sites/basicPublishingCredentialsPolicies: &publishing
    instances: {ftp: {allow: true}, scm: {allow: true}}
  Web/sites/config: &site-config
    instances:
      web: {}
      appsettings: {}
      authsettings: {}
      authsettingsV2: {}
      azurestorageaccounts: {}
      connectionstrings: {}
      metadata: {}
      slotConfigNames: {appSettingNames: [], connectionStringNames: []}
      publishingcredentials: {publishingUserName: $$$root, publishingPassword: $key}
      logs:
        applicationLogs: {fileSystem: {level: "Off"}}
        httpLogs: {}
        detailedErrorMessages: {enabled: false}
        failedRequestsTracing: {enabled: false}
  Web/sites/host: &function-host
    instances: {default: {}}
    actions:
      listKeys: {masterKey: $key, functionKeys: {default: $key}}
  Web/sites/networkConfig: &network-config
    id_type: config
    instances: {virtualNetwork: {}}
  Web/sites/slots:
    properties:
      <<: *site
      defaultHostName: $root-$name.azurewebsites.net
      hostNames: [$root-$name.azurewebsites.net]
  Web/sites/slots/basicPublishingCredentialsPolicies: *publishing
  Web/sites/slots/config: *site-config
  Web/sites/slots/host: *function-host
  Web/sites/slots/networkConfig: *network-config
  Web/staticSites:
    properties: {defaultHostname: $word.azurestaticapps.net}
    actions:
      listSecrets: {properties: {apiKey: $key}}
  Web/staticSites/basicAuth:
    instances: {default: {applicableEnvironmentsMode: SpecifiedEnvironments}}

# The result of every other list* action.
keys:
  keys: [{keyName: key1, value: $key, permissions: FULL}, {keyName: key2, value: $key, permissions: FULL}]
  passwords: *passwords
  connectionStrings: [{connectionString: $key}]
  key1: $key
  key2: $key
  username: $key
  accountSasToken: $key
  serviceSasToken: $key
  primaryKey: $key
  primaryMasterKey: $key
  primarySharedKey: $key
  primaryConnectionString: $key
  secondaryKey: $key
  secondaryMasterKey: $key
  secondarySharedKey: $key
  secondaryConnectionString: $key

# The actions that succeed and change nothing.
ignored_actions: [deallocate, poweroff, purge, restart, start, stop, syncfunctiontriggers]

# The namespaces and types, with their children, for which clients reject 200.
statuses:
  PUT:
    201: [Automation/automationAccounts/jobSchedules, EventGrid/domains, EventGrid/topics, OperationsManagement/solutions,
          Web/sites/functions]
    202: &postgres [DBforPostgreSQL/flexibleServers]
  PATCH: {202: *postgres}
  POST: {202: *postgres}
  DELETE:
    204: [Cache/redisEnterprise, CodeSigning, CognitiveServices, ContainerRegistry, ContainerService, DBforPostgreSQL,
          DevCenter, DocumentDB, EventGrid/topics, Fabric, HealthcareApis, LoadTestService, Monitor, NetApp,
          Network/networkManagers, Network/networkWatchers, RedHatOpenShift, Search, Security/automations,
          ServiceNetworking, Storage/storageAccounts/queueServices/queues, Storage/storageAccounts/tableServices/tables,
          Web/hostingEnvironments, Web/sites/functions]

# The providers that are always listed. azurerm 3 fails if one that it registers is missing.
namespaces: [
  AlertsManagement, ApiManagement, App, AppConfiguration, AppPlatform, Authorization, Automation, AVS, Blueprint,
  BotService, Cache, Cdn, CognitiveServices, Compute, ContainerInstance, ContainerRegistry, ContainerService,
  CostManagement, CustomProviders, Dashboard, Databricks, DataFactory, DataLakeAnalytics, DataLakeStore, DataMigration,
  DataProtection, DBforMariaDB, DBforMySQL, DBforPostgreSQL, DesktopVirtualization, Devices, DevTestLab, DocumentDB,
  EventGrid, EventHub, GuestConfiguration, HDInsight, HealthcareApis, microsoft.insights, IoTCentral, KeyVault, Kusto,
  Logic, MachineLearningServices, Maintenance, ManagedIdentity, ManagedServices, Management, Maps, MarketplaceOrdering,
  Media, MixedReality, Monitor, Network, NotificationHubs, OperationalInsights, OperationsManagement, PolicyInsights,
  PowerBIDedicated, RecoveryServices, Relay, Resources, Search, Security, SecurityInsights, ServiceBus, ServiceFabric,
  SignalRService, Sql, Storage, StreamAnalytics, TimeSeriesInsights, Web]

# The values that "az webapp create --runtime" accepts.
runtimes:
  linux: [DOTNETCORE|8.0, DOTNETCORE|9.0, DOTNETCORE|10.0, JAVA|17-java17, JAVA|21-java21, NODE|20-lts, NODE|22-lts,
          NODE|24-lts, PHP|8.3, PHP|8.4, PYTHON|3.10, PYTHON|3.11, PYTHON|3.12, PYTHON|3.13, PYTHON|3.14]
  windows: {.NET 8: v8.0, .NET 9: v9.0, .NET 10: v10.0, Node 20 LTS: "~20", Node 22 LTS: "~22", Node 24 LTS: "~24"}

# The common built-in roles of recorded services, which clients look up by name. They grant nothing.
# Source: Azure/terraform-azure-avm-utl-roledefinitions.
roles:
  312a565d-c81f-4fd8-895a-4e21e48d571c: API Management Service Contributor
  71522526-b88f-4d52-b57f-d31fc3546d0d: API Management Service Reader Role
  c2f4ef07-c644-48eb-af81-4b1b4947fb11: AcrDelete
  7f951dda-4ed3-4680-a7ca-43fe172d538d: AcrPull
  8311e382-0749-4cb8-b61a-304f252e45ec: AcrPush
  5ae67dd6-50cb-40e7-96ff-dc2bfa4b606b: App Configuration Data Owner
  516239f1-63e1-4d78-a4de-a74fb236a071: App Configuration Data Reader
  ae349356-3a1b-4a5e-921d-050484c6347e: Application Insights Component Contributor
  f353d9bd-d4a6-484e-a77a-8050b599b867: Automation Contributor
  d3881f73-407a-4167-8283-e981cbba0404: Automation Operator
  64702f94-c441-49e6-a78b-ef80e0188fee: Azure AI Developer
  53ca6127-db72-4b80-b1b0-d745d6d5456d: Azure AI User
  f526a384-b230-433a-b45c-95f59c4a2dec: Azure Event Hubs Data Owner
  a638d3c7-ab3a-418d-83e6-5f17a39d4fde: Azure Event Hubs Data Receiver
  2b629674-e913-4c01-ae53-ef4638d8f975: Azure Event Hubs Data Sender
  0ab0b1a8-8aac-4efd-b8c2-3ee1fb270be8: Azure Kubernetes Service Cluster Admin Role
  4abbcc35-e782-43d8-92c5-2d3f1bd2253f: Azure Kubernetes Service Cluster User Role
  ed7f3fbd-7b88-4dd4-9017-9adb7ce333f8: Azure Kubernetes Service Contributor Role
  3498e952-d568-435e-9b2c-8d77e338d7f7: Azure Kubernetes Service RBAC Admin
  b1ff04bb-8a4e-4dc4-8eb5-8693973ce19b: Azure Kubernetes Service RBAC Cluster Admin
  7f6c6a51-bcf8-42ba-9220-52d62157d7db: Azure Kubernetes Service RBAC Reader
  a7ffa36f-339b-4b5c-8bdf-e2c188b2c0eb: Azure Kubernetes Service RBAC Writer
  090c5cfd-751d-490a-894a-3ce6f1109419: Azure Service Bus Data Owner
  4f6d3b9b-027b-4f4c-9142-0e5a2a2247e0: Azure Service Bus Data Receiver
  69a216fc-b8fb-44d8-bc22-1f3c2cd27a39: Azure Service Bus Data Sender
  f6c7c914-8db3-469d-8ca1-694a8f32e121: AzureML Data Scientist
  5e467623-bb1f-42f4-a55d-6e525e11384b: Backup Contributor
  00c29273-979b-4161-815c-10b084fb9324: Backup Operator
  25fbc0a9-bd7c-42a3-aa1a-3b75d497ee68: Cognitive Services Contributor
  a001fd3d-188f-4b5d-821b-7da978bf7442: Cognitive Services OpenAI Contributor
  5e0bd9bd-7b93-4f28-af87-19fc36ad61bd: Cognitive Services OpenAI User
  a97b65f3-24c7-4388-baec-2e87135dc908: Cognitive Services User
  358470bc-b998-42bd-ab17-a7e34c199c0f: Container Apps Contributor
  4e3d2b60-56ae-4dc6-a233-09c8e5a82e68: Container Apps Jobs Contributor
  b9a307c4-5aa3-4b52-ba60-2b17c136cd7b: Container Apps Jobs Operator
  f3bd1b5c-91fa-40e7-afe7-0c11d331232c: Container Apps Operator
  2efddaa5-3f1f-4df3-97df-af3f13818f4c: Container Registry Repository Contributor
  b93aa761-3e63-49ed-ac28-beffa264f7ac: Container Registry Repository Reader
  2a1e307c-b015-4ebd-883e-5b7698a07328: Container Registry Repository Writer
  fbdf93bf-df7d-467e-a4d2-9458aa1360c8: Cosmos DB Account Reader Role
  230815da-be43-4aae-9cb4-875f7bd000aa: Cosmos DB Operator
  72fafb9e-0641-4937-9268-a91bfd8191a3: Cost Management Reader
  befefa01-2a29-4197-83a8-272ff33ce314: DNS Zone Contributor
  673868aa-7521-48a0-acc6-0f60742d39f5: Data Factory Contributor
  5bd9cd88-fe45-4216-938b-f97437e15450: DocumentDB Account Contributor
  d5a91429-5739-47e2-a06b-3470a27159e7: EventGrid Data Sender
  22926164-76b3-42b3-bc55-97df8dab3e41: Grafana Admin
  a79a5197-3a5c-4973-a920-486035ffd60f: Grafana Editor
  60921a7e-fef1-4a43-9b16-a26c52ad4769: Grafana Viewer
  92aaf0da-9dab-42b6-94a3-d43ce8d16293: Log Analytics Contributor
  73c42c96-874c-492b-b04d-ab87d138a893: Log Analytics Reader
  87a39d53-fc1b-424a-814c-f7e04687dc9e: Logic App Contributor
  749f88d5-cbae-40b8-bcfc-e573ddc772fa: Monitoring Contributor
  b0d8363b-8ddd-447d-831f-62ca05bff136: Monitoring Data Reader
  3913510d-42f4-4e42-8a64-420c390055eb: Monitoring Metrics Publisher
  43d0d8ad-25c7-4714-9337-8ba259a9fe05: Monitoring Reader
  4d97b98b-1d4f-4787-a291-c67834d212e7: Network Contributor
  b12aa53e-6015-4669-85d0-8515ebb3ae7f: Private DNS Zone Contributor
  e0f68234-74aa-48ed-b826-c38b57376e17: Redis Cache Contributor
  9b7fa17d-e63e-47b0-bb0a-15c516ac86ec: SQL DB Contributor
  056cd41c-7e88-42e1-933e-88ba6a50c9c3: SQL Security Manager
  6d8ee4ec-f05a-4a1d-8b00-a9b17e38b437: SQL Server Contributor
  8ebe5a00-799e-43f5-93ac-243d3dce84a7: Search Index Data Contributor
  1407120a-92aa-4202-b7e9-c0e197c71c8f: Search Index Data Reader
  7ca78c08-252a-4471-8644-bb5ff32d4ba0: Search Service Contributor
  fb1c8493-542b-48eb-b624-b4c8fea62acd: Security Admin
  39bc4728-0917-49c7-9d2c-d95423bc2eb4: Security Reader
  420fcaa2-552c-430f-98ca-3264be4806c7: SignalR App Server
  7e4f1700-ea5a-4f59-8f37-079cfe29dce3: SignalR Service Owner
  db58b8e5-c6ad-4a2a-8342-4190687cbf4a: Storage Blob Delegator
  69566ab7-960f-475b-8e7c-b3118f30c6bd: Storage File Data Privileged Contributor
  b8eda974-7b85-4f76-af95-65846b26df6d: Storage File Data Privileged Reader
  0c867c2a-1d8c-454a-a3db-ab2ea1bdc8bb: Storage File Data SMB Share Contributor
  aba4ae5f-2193-4029-9191-0cb91df5e314: Storage File Data SMB Share Reader
  974c5e8b-45b9-4653-ba55-5f855dd0fb88: Storage Queue Data Contributor
  8a0f0c08-91a1-4084-bc3d-661d67233fed: Storage Queue Data Message Processor
  c6a89b2d-59bc-44d0-9896-0f6e12d7b80a: Storage Queue Data Message Sender
  19e7f393-937e-4f77-808e-94535e297925: Storage Queue Data Reader
  0a9a7e1f-b9d0-4cc4-a60d-0319b160aaa3: Storage Table Data Contributor
  76199698-9eea-4c19-bc75-cec21354c6b6: Storage Table Data Reader
  1c0163c0-47e6-4577-8991-ea5c82e286e4: Virtual Machine Administrator Login
  9980e02c-c2be-4d73-94e8-173b1dc7cf3c: Virtual Machine Contributor
  fb879df8-f326-4884-b1cf-06f3ad86be52: Virtual Machine User Login
  2cc479cb-7b4d-49a8-b449-8c00fd0f0a4b: Web Plan Contributor
  de139f84-1756-47ae-9be6-808fbbe84772: Website Contributor
