"""A program that changes or reads one kind of state: ``python states.py KIND change|read``.

Each function changes its state if asked to, and returns whether the change is visible.
"""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path
from urllib.request import Request, urlopen

from hsm_pool import seed
from hsm_pool.client.azure.vault_events import EventReader
from hsm_pool.client.connection import load_running
from hsm_pool.client.pool import Pool
from hsm_pool.cloud.client import CloudClient
from hsm_pool.errors import DisallowedByPolicy
from hsm_pool.node.process_control.processes import state_of

DIRECTORY = Path(os.environ["MHSM_DATA_DIR"])
SECRET = "vaults/kv1/secrets/password"
GROUP = "/resourceGroups/shop"
LOCATION = {"location": "westeurope"}
ACCOUNT = {**LOCATION, "sku": {"name": "Standard_LRS"}}
connection = load_running(DIRECTORY)
administrator, application = Pool(connection, "administrator"), Pool(connection, "application")
cloud = CloudClient.of_principal(connection, "development")


def mhsm(*arguments):
    return subprocess.check_output([sys.executable, "-m", "hsm_pool.cli", *arguments], text=True)


def rest(method, path, body=None):
    return cloud.call(method, f"{path}?api-version=7.5", body, "kv1.vault.azure.net")


def resource(change, path, body=LOCATION):
    target = f"{cloud.subscription}{path}?api-version=2023-07-01"
    if change:
        cloud.call("PUT", target, body)
    return cloud.find(target)


def vaults(change):
    if change:
        administrator.create_vault("kv2")
        administrator.delete_vault("kv1")
    return len(list(administrator.list_vaults())) != 1 or administrator.get_vault("kv1").HasField(
        "deleted_time"
    )


def objects(change):
    if change:
        application.set_secret(SECRET, "changed")
    return application.get_secret(SECRET).value != b"seeded"


def roles(change):
    if change:
        grant = {"principal": "alice", "role": "Secrets User", "scope": f"/{SECRET}"}
        seed.apply(connection, {"principals": ["alice"], "role_assignments": [grant]}, baseline="keep")
    scopes = [assignment.scope for assignment in administrator.list_role_assignments("")]
    return f"/{SECRET}" in scopes or (DIRECTORY / "principals/alice").exists()


def faults(change):
    if change:
        administrator.fail_over_vault("kv1")
        administrator.add_fault(status=503)
    return administrator.list_faults()


def delayed_request(change):
    if change:
        administrator.add_fault(latency="60s", operations="SecretSet")
        threading.Thread(target=rest, args=("PUT", "/secrets/password", {"value": "late"})).start()
        while not administrator.list_faults()[0].injected:
            time.sleep(0.01)
        return True
    ended = mhsm("audit", "query", "--from", "2020-01-01T00:00:00Z", "--operation", "SecretSet", "--json")
    was_dropped = "FAULT_INJECTED" in ended or "REQUEST_LOST" in ended  # by the reset, or with its caller
    return not was_dropped or objects(change=False)


def clock(change):
    if change:
        administrator.advance_clock("400d")
    return administrator.get_clock().offset_seconds


def request_ids(change):
    def is_replayed():
        application.set_secret(SECRET, "seeded")
        application.set_secret(SECRET, "changed", request_id="11111111-2222-4333-8444-555555555555")
        return not objects(change=False)

    if change:
        is_replayed()
    return is_replayed()


def identities(change):
    return resource(change, f"{GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/web")


def policies(change):
    if change:
        seed.apply(connection, {"azure_policy": "landing-zone"}, baseline="keep")
    try:
        application.set_secret(SECRET, "untyped")
    except DisallowedByPolicy:
        return True
    return administrator.compat_findings()


def findings_and_budgets(change):
    for _ in range(90 if change else 3):
        rest("POST", "/keys/signer/create", {"kty": "EC"})
    return administrator.compat_findings()


def events(change):
    reader = EventReader(connection, "kv1", "reader")
    reader.watch(only_new=False)
    objects(change)
    return reader.read()


def audit_views(change):
    objects(change)
    return "SecretSet" in mhsm("audit", "query", "--json")


def access_reports(change):
    if change:
        rest("GET", "/secrets/password")
    return "getSecret" in mhsm("access", "report", "--json")


def az_profile(change):
    cache = Path(os.environ["AZURE_CONFIG_DIR"], "msal_token_cache.json")
    if change:
        cache.write_text("{}")
    return cache.exists()


def resource_groups(change):
    return resource(change, "/resourceGroups/other")


def additional_hsms(change):
    properties = {"initialAdminObjectIds": [connection.rest.client_id]}
    path = f"{GROUP}/providers/Microsoft.KeyVault/managedHSMs/second"
    return resource(change, path, {**LOCATION, "properties": properties})


def blobs(change):

    if resource(change, f"{GROUP}/providers/Microsoft.Storage/storageAccounts/shop", ACCOUNT):
        token = cloud._token("storage.azure.com")
        url = "https://shop.blob.core.windows.net/files?restype=container"
        urlopen(Request(url, headers={"Authorization": f"Bearer {token}"}, method="PUT")).close()
    return list(DIRECTORY.glob("token-issuer/blobs/*"))


def baseline(change):
    if change:
        seed.apply(connection, {"vaults": {"kv1": {"secrets": {"password": "changed"}}}})
    return objects(change=False)


def resource_baseline(change):
    found = identities(change)
    if change:
        cloud.call("POST", "/_mhsm/baseline")
    return found


def suspended_process(change):
    process_id = connection.partitions[1].process_ids["store_member"]
    while change and state_of(process_id) != "T":
        os.kill(process_id, signal.SIGSTOP)
    return state_of(process_id) == "T"


def killed_process(change):
    if change:
        os.kill(connection.partitions[1].process_ids["partition"], signal.SIGKILL)
    return change or any(connection.partitions[1].failures.values())


def surviving_child(change):
    if change:
        script = 'while [ -d "$MHSM_DATA_DIR" ]; do sleep 1; done'
        subprocess.Popen(["sh", "-c", script], stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    return objects(change)


if __name__ == "__main__":
    kind, action = sys.argv[1:]
    print(json.dumps([connection.pool_id, bool(globals()[kind](action == "change"))]), flush=True)
    if action == "change":
        os.kill(os.getppid(), signal.SIGKILL)
