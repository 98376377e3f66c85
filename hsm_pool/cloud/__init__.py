"""The local cloud: lets programs use the pool under Azure's production host names (docs/guides/azure/run.md).

It runs outside the partitions and has no access to their keys. :mod:`hsm_pool.node.supervision.local_cloud`
starts its processes.

==========================  =========================================================================
gateway, routes             The CONNECT proxy, and its routing table.
outbound                    Connects to allowed hosts, directly or through the user's proxy.
rejections                  Tells the user of ``mhsm run`` which hosts the gateway rejected.
failover                    Orders the regions of an extended Managed HSM for a caller.
balancer                    Chooses and monitors the partition of each tunnel.
region_controls             Adds, stops and loses a region, for ``mhsm region`` and the fixture.
region_link                 Carries the handover and the encrypted messages between two regions.
isolation/                  The network of ``mhsm run --isolate``, for programs that ignore the proxy.
isolated_runs               Tells the pool which hosts it may contact for such a run.
api, messages               HTTP handlers, which call entra, graph and resource_manager.
persistent_connections      Keeps their connections open between requests.
internal_errors             Logs the location of an unexpected exception.
entra, principals           Sign-in, like Microsoft Entra ID.
oauth_errors                The error responses of the sign-in endpoints.
microsoft_principals        The service principals of Microsoft's applications.
managed_identity            The managed identity endpoint, and the lookup for ``mhsm run --identity``.
private_network             The credential of ``mhsm run --network private``.
private_sign_in             Verifies that credential, and adds its claim to tokens.
client_authentication       Checks the secret or assertion of a token request.
credentials, assertions     Passwords and certificates; assertions of certificates and external issuers.
directory                   The stored applications, service principals, groups and memberships.
graph/                      Reads and changes the directory, like Microsoft Graph.
resource_manager/           Resources, roles and deployments, like Azure Resource Manager.
policy_catalog              The supported Azure Policy definitions and guardrails.
supervisor_wait             Waits until a pool has received its policy assignments or network rules.
blobs/                      The blob endpoints of storage accounts, in front of Azurite.
diagnostics/                Delivers the audit records of diagnostic settings to storage accounts.
templates/                  The language of ARM templates. It performs no I/O.
documents                   The encrypted store of resources and directory objects.
resets                      Follows the resets of a testing pool.
settings                    The settings that are stored in the data directory.
environment, az_profile     The variables and files that ``mhsm run`` gives to a program.
network_variables, java     Add the gateway and the pool's CAs to a program's own settings.
default_sign_in             Handles ``--credential all``, which enables every sign-in method.
app_settings                Gives a program an app's settings, and resolves Key Vault references.
client                      Calls the simulated services through the gateway.
template_files, deploying   Read and deploy a template, for ``mhsm deploy`` and seed files.
azd                         Substitutes the placeholders in azd's parameter files.
vault_urls                  Chooses the vault URL that a command prints.
==========================  =========================================================================
"""
