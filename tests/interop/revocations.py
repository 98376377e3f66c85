"""Revokes access in every way that az and the Python SDK offer, and checks the next data request.

Run it with az's own Python, under ``mhsm run``, in an empty directory. The principal that loses its access
keeps its token and its connections, as a running service would.
"""

import contextlib
import json
import os
import time
import uuid

import msal
from az_command import UnexpectedExit, az
from azure.core.credentials import AccessToken
from azure.core.exceptions import HttpResponseError
from azure.keyvault.administration import KeyVaultAccessControlClient, KeyVaultPermission
from azure.keyvault.keys import KeyClient
from azure.keyvault.secrets import SecretClient
from azure.mgmt.authorization import AuthorizationManagementClient
from azure.mgmt.keyvault import KeyVaultManagementClient

TENANT = os.environ["AZURE_TENANT_ID"]
HSM = "https://contoso.managedhsm.azure.net"
CRYPTO_USER = "21dbd100-6940-42c2-9190-5d6cb909625b"
SECRETS_USER = "4633458b-17de-408a-b874-0445c86b69e6"
READ_KEYS = "Microsoft.KeyVault/managedHsm/keys/read/action"
SIGN = "Microsoft.KeyVault/managedHsm/keys/sign/action"
GET_SECRET = "Microsoft.KeyVault/vaults/secrets/getSecret/action"
LIST_SECRETS = "Microsoft.KeyVault/vaults/secrets/readMetadata/action"


class AdministratorCredential:
    def get_token(self, scope, **_):
        token = az(f"account get-access-token --scope {scope} --query accessToken")
        return AccessToken(token, int(time.time()) + 3000)


class ServiceCredential:
    def __init__(self, principal):
        authority = f"https://login.microsoftonline.com/{TENANT}"
        self._app = msal.ConfidentialClientApplication(principal["appId"], principal["password"], authority)

    def get_token(self, scope, **_):
        return AccessToken(
            self._app.acquire_token_for_client([scope])["access_token"], int(time.time()) + 3000
        )


def succeeds(request):
    try:
        request()
    except HttpResponseError as error:
        if error.status_code != 403:
            raise
        return False
    return True


def check(name, request, revoke):
    """Print whether the revocation failed, or else whether the next request was denied."""
    assert succeeds(request), f"{name}: the request is denied before the revocation"
    try:
        revoke()
    except UnexpectedExit:
        outcome = "failed"
    except HttpResponseError as error:
        outcome = "failed" if error.status_code == 400 else f"status {error.status_code}"
    else:
        outcome = "STILL ALLOWED" if succeeds(request) else "revoked"
    print(json.dumps([name, outcome]), flush=True)


def check_az(command, request, **values):
    check(f"az {command}", request, lambda: az(command.format(**values)))


service = az("ad sp create-for-rbac --name shop")
principal = az(f"ad sp show --id {service['appId']} --query id")
credential = ServiceCredential(service)
subscription = az("account show --query id")
local_roles = KeyVaultAccessControlClient(HSM, AdministratorCredential())
azure_roles = AuthorizationManagementClient(AdministratorCredential(), subscription)
management = KeyVaultManagementClient(AdministratorCredential(), subscription)
vaults = management.vaults
az("group create --name shop --location westeurope")


def new_vault(name, *options):
    """Return the vault's id, and a request of the service that reads its secret."""
    vault_id = az(f"keyvault create --name {name} --resource-group shop --query id", *options)
    az(f"keyvault secret set --vault-name {name} --name db --value example")
    secrets = SecretClient(f"https://{name}.vault.azure.net", credential, retry_total=0)
    return vault_id, lambda: secrets.get_secret("db")


def check_local_roles():
    az("keyvault key create --hsm-name contoso --name signer --kty EC")
    keys = KeyClient(HSM, credential)

    def request():
        keys.get_key("signer")

    @contextlib.contextmanager
    def assigned(scope, role=CRYPTO_USER):
        assignment = local_roles.create_role_assignment(scope, role, principal)
        yield assignment
        local_roles.delete_role_assignment(scope, assignment.name)

    for scope in ("/", "/keys", "/keys/signer", "/keys/SIGNER"):
        for selection in ("--name {name}", "--ids {id}", "--assignee {principal}"):
            for given in dict.fromkeys(("", scope)):
                if selection.startswith("--assignee") and not given and scope.startswith("/keys/"):
                    continue  # az lists the assignments at "/", finds none, and sends no deletion
                command = f"keyvault role assignment delete --hsm-name contoso {selection}"
                if given:
                    command += f" --scope {given}"
                with assigned(scope) as assignment:
                    values = {"name": assignment.name, "id": assignment.role_assignment_id}
                    arguments = command.format(principal=principal, **values)
                    check(f"{scope}: az {command}", request, lambda arguments=arguments: az(arguments))
        for given in ("/", "/keys", "/keys/signer", "/keys/other"):
            with assigned(scope) as assignment:
                check(
                    f"{scope}: delete_role_assignment({given})",
                    request,
                    lambda given=given: local_roles.delete_role_assignment(given, assignment.name),
                )

    guid = str(uuid.uuid4())

    def define(action):
        permissions = [KeyVaultPermission(data_actions=[action])]
        local_roles.set_role_definition("/", name=guid, role_name="readers", permissions=permissions)

    narrower = json.dumps({"name": guid, "roleName": "readers", "dataActions": [SIGN]}, separators=(",", ":"))
    define(READ_KEYS)
    with assigned("/keys", guid):
        check("set_role_definition", request, lambda: define(SIGN))
        define(READ_KEYS)
        check_az(
            "keyvault role definition update --hsm-name contoso --role-definition {j}", request, j=narrower
        )
        define(READ_KEYS)
        check("delete_role_definition", request, lambda: local_roles.delete_role_definition("/", guid))
        define(READ_KEYS)
        check_az("keyvault role definition delete --hsm-name contoso --name {guid}", request, guid=guid)


def check_azure_roles():
    vault, request = new_vault("roles")
    root = f"/subscriptions/{subscription}"

    def assign(scope, role=SECRETS_USER, name=None, **more):
        definition = f"{root}/providers/Microsoft.Authorization/roleDefinitions/{role}"
        body = {"properties": {"roleDefinitionId": definition, "principalId": principal, **more}}
        return azure_roles.role_assignments.create(scope, name or str(uuid.uuid4()), body)

    scopes = {"subscription": root, "group": f"{root}/resourceGroups/shop", "vault": vault}
    scopes["secret"] = f"{vault}/secrets/db"
    for kind, scope in scopes.items():
        revocations = {
            "az --ids": lambda found: az(f"role assignment delete --ids {found.id}"),
            "az --assignee": lambda found: az(
                f"role assignment delete --assignee {service['appId']} --scope {found.scope}"
            ),
            "az --role, in upper case": lambda found: az(
                f"role assignment delete --role {SECRETS_USER} --scope",
                root + found.scope.removeprefix(root).upper(),
            ),
            "delete": lambda found: azure_roles.role_assignments.delete(found.scope, found.name),
            "delete_by_id": lambda found: azure_roles.role_assignments.delete_by_id(found.id),
        }
        for name, revoke in revocations.items():
            assignment = assign(scope)
            check(f"{kind}: {name}", request, lambda revoke=revoke, found=assignment: revoke(found))
            azure_roles.role_assignments.delete_by_id(assignment.id)

    assignment = assign(vault)
    condition = "@Resource[Microsoft.KeyVault/vaults/secrets:name] StringEquals 'other'"
    check(
        "add a condition",
        request,
        lambda: assign(vault, name=assignment.name, condition=condition, conditionVersion="2.0"),
    )
    azure_roles.role_assignments.delete_by_id(assignment.id)

    def definition(action):
        return json.dumps({"Name": "readers", "DataActions": [action], "AssignableScopes": [root]})

    guid = az("role definition create --query name --role-definition", definition(GET_SECRET))
    assignment = assign(vault, guid)
    check("az role definition delete", request, lambda: az("role definition delete --name readers"))
    check(
        "az role definition update",
        request,
        lambda: az("role definition update --role-definition", definition(LIST_SECRETS)),
    )
    azure_roles.role_assignments.delete_by_id(assignment.id)

    def revoke_while_deleted():
        az("keyvault delete --name roles")
        az(f"role assignment delete --ids {assignment.id}")
        az("keyvault recover --name roles")

    assignment = assign(vault)
    check("az role assignment delete, while the vault is deleted", request, revoke_while_deleted)


def check_access_policies():
    _, request = new_vault("policies", "--enable-rbac-authorization", "false")

    def change(operation, *permissions):
        policy = {"tenantId": TENANT, "objectId": principal.upper(), "permissions": {"secrets": permissions}}
        vaults.update_access_policy(
            "shop", "policies", operation, {"properties": {"accessPolicies": [policy]}}
        )

    for granted, removed in (("get", "Get"), ("get", "all"), ("all", "get"), ("all", "all"), ("get", "read")):
        change("replace", granted)
        check(f"remove {removed} from {granted}", request, lambda removed=removed: change("remove", removed))
    for command in (
        "keyvault delete-policy --name policies --object-id {principal}",
        "keyvault delete-policy --name policies --spn {client}",
        "keyvault set-policy --name policies --object-id {principal} --secret-permissions list",
        "keyvault update --name policies --set properties.accessPolicies=[]",
    ):
        change("replace", "get")
        check_az(command, request, principal=principal, client=service["appId"])
    change("replace", "get")
    check("replace get by list", request, lambda: change("replace", "list"))
    change("replace", "get")
    empty = {"properties": {"accessPolicies": []}}
    check("update with no policies", request, lambda: vaults.update("shop", "policies", empty))
    change("replace", "get")
    check_az("keyvault update --name policies --enable-rbac-authorization true", request)


def check_firewall(kind, selection, request, update):
    def admit(action):
        rules = [{"value": "127.0.0.1"}] if action == "Deny" else []
        update(publicNetworkAccess="Enabled", networkAcls={"defaultAction": action, "ipRules": rules})

    command = "update" if kind == "vault" else "update-hsm"
    for action, arguments in (
        ("Allow", f"{command} {selection} --default-action Deny"),
        ("Deny", f"{command} {selection} --public-network-access Disabled"),
        ("Deny", f"network-rule remove {selection} --ip-address 127.0.0.1"),
        ("Deny", f"network-rule remove {selection} --ip-address 127.0.0.1/32"),
    ):
        admit(action)
        check_az(f"keyvault {arguments}", request)
    admit("Allow")
    check(f"{kind}: update defaultAction", request, lambda: update(networkAcls={"defaultAction": "Deny"}))
    admit("Deny")
    check(f"{kind}: update ipRules", request, lambda: update(networkAcls={"ipRules": []}))
    admit("Deny")
    check(f"{kind}: update publicNetworkAccess", request, lambda: update(publicNetworkAccess="Disabled"))


def check_vault_firewall():
    vault, request = new_vault("firewall")
    az(f"role assignment create --assignee {principal} --role {SECRETS_USER} --scope {vault}")

    def update(**properties):
        vaults.update("shop", "firewall", {"properties": properties})

    check_firewall("vault", "--name firewall", request, update)


def check_hsm_firewall():
    local_roles.create_role_assignment("/keys", CRYPTO_USER, principal)
    keys = KeyClient(HSM, credential)

    def update(**properties):
        management.managed_hsms.begin_update("mhsm", "contoso", {"properties": properties}).result()

    check_firewall("HSM", "--hsm-name contoso", lambda: keys.get_key("signer"), update)


check_local_roles()
check_azure_roles()
check_access_policies()
check_vault_firewall()
check_hsm_firewall()
