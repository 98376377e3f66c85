"""Uses the directory with az. Run it with az's own Python, under ``mhsm run``, in an empty directory.

The commands share one process, because starting az takes longer than most of them.
"""

import json
import os
import subprocess
import time
from pathlib import Path

import jwt
from az_command import az
from cryptography.hazmat.primitives.asymmetric import rsa

TENANT, ISSUER = os.environ["AZURE_TENANT_ID"], "https://issuer.example"


def login(client_id, *credential, fails=False):
    az(
        f"login --service-principal --tenant {TENANT} --allow-no-subscriptions -u {client_id}",
        *credential,
        fails=fails,
    )


def read_secret(vault, *, fails=False):
    return az(f"keyvault secret show --vault-name {vault} --name greeting --query value", fails=fails)


az("group create --name shop --location westeurope")
scopes = {}
for name in ("direct", "shared"):
    scopes[name] = az(f"keyvault create --name {name} --resource-group shop --query id")
    az(f"keyvault secret set --vault-name {name} --name greeting --value hello")
role = ("--role", "Key Vault Secrets User")

named = az("ad sp show --id alice --query id")
shop = az(f"ad sp create-for-rbac --name alice --scopes {scopes['direct']}", *role)
shop_id = az(f"ad sp show --id {shop['appId']} --query id")
assert len({named, shop_id, shop["appId"]}) == 3
assert (
    az(f"role assignment create --assignee alice --scope {scopes['shared']} --query principalId", *role)
    == named
)
assert az("ad app list --display-name alice --query [].appId") == [shop["appId"]]
second = az(f"ad app credential reset --id {shop['appId']} --append")
own = az(f"ad sp credential reset --id {shop['appId']}")
(key_id,) = az(f"ad sp credential list --id {shop['appId']} --query [].keyId")
az(f"ad sp credential delete --id {shop['appId']} --key-id {key_id}")

billing = az("ad sp create-for-rbac --name billing --create-cert")
billing_id = az(f"ad sp show --id {billing['appId']} --query id")
request = "openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=b -keyout b.key -out b.crt"
subprocess.run(request.split(), check=True)
az(f"ad app credential reset --id {billing['appId']} --append --cert @b.crt")
assert len(az(f"ad app credential list --id {billing['appId']} --cert")) == 2

group = az("ad group create --display-name readers --mail-nickname readers --query id")
assert az("ad group list --query [].id") == [az("ad group show --group readers --query id")] == [group]
for member in (billing_id, shop_id):
    az(f"ad group member add --group readers --member-id {member}")
az(f"ad group member remove --group readers --member-id {shop_id}")
assert az("ad group member list --group readers --query [].id") == [billing_id]
assert az(f"ad group member check --group readers --member-id {billing_id} --query value") is True
az(f"role assignment create --assignee {group} --scope {scopes['shared']}", *role)

key = rsa.generate_private_key(65537, 2048)
Path("jwks.json").write_text(
    json.dumps({"keys": [json.loads(jwt.algorithms.RSAAlgorithm.to_jwk(key.public_key()))]})
)
az(f"rest --method put --url https://graph.microsoft.com/_mhsm/issuers?issuer={ISSUER} --body @jwks.json")
credential = {
    "name": "shop",
    "issuer": ISSUER,
    "subject": "shop",
    "audiences": ["api://AzureADTokenExchange"],
}
az(f"ad app federated-credential create --id {shop['appId']} --parameters", json.dumps(credential))
token = {"iss": ISSUER, "sub": "shop", "aud": credential["audiences"], "exp": int(time.time()) + 600}

login(shop["appId"], "--password", own["password"], fails=True)
login(shop["appId"], "--federated-token", jwt.encode(token, key, "RS256"))
login(shop["appId"], "--password", second["password"])
assert read_secret("direct") == "hello"
read_secret("shared", fails=True)
az(f"ad group member add --group readers --member-id {shop_id}", fails=True)
login(billing["appId"], "--certificate", billing["fileWithCertAndPrivateKey"])
assert read_secret("shared") == "hello"
read_secret("direct", fails=True)

login(os.environ["AZURE_CLIENT_ID"], f"--password={os.environ['AZURE_CLIENT_SECRET']}")
az("ad group delete --group readers")
az(f"ad sp delete --id {billing['appId']}")
az(f"ad app delete --id {shop['appId']}")
az(f"ad sp show --id {shop['appId']}", fails=True)
assert az("ad sp list --all") == []
print("finished")
