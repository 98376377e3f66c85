"""The mhsm command; each subcommand is loaded only when it is used."""

from __future__ import annotations

import sys

import click

from hsm_pool import __version__
from hsm_pool.cli.common.lazy import Deferred, Sections
from hsm_pool.cli.common.platforms import PlatformGroup

_SECTIONS: Sections = {
    "Get started": [
        Deferred("setup", ".pool.setup_command:setup", "Install etcd, which a pool needs."),
        Deferred("up", ".pool.up.up_command:up", "Start a pool, creating it if necessary."),
        Deferred("status", ".pool.status_command:status", "Show the state of each partition."),
        Deferred("down", ".pool.pool_commands:down", "Stop a pool; nothing is deleted."),
        Deferred("demo", ".tools.demo_commands:demo", "Run a demonstration on a temporary pool."),
        Deferred("help", ".tools.help_command:help_", "List the topics of the manual, or show one."),
    ],
    "Keys and gRPC clients": [
        Deferred("proto", ".tools.proto_commands:proto_group", "Export the .proto files of the gRPC API."),
        Deferred("key", ".keys.key_commands:key", "Create, read, change, delete and recover keys."),
        Deferred("crypto", ".keys.crypto_commands:crypto", "Sign, verify, encrypt, decrypt and wrap files."),
        Deferred("client", ".access.client_commands:client_group", "Manage client certificates."),
        Deferred("token", ".access.token_commands:token", "Get a bearer token of the development issuer."),
        Deferred("role", ".access.role_commands:role_group", "Manage RBAC roles and assignments."),
    ],
    "Ceremonies and recovery": [
        Deferred(
            "security-domain",
            ".security_domain.security_domain_commands:security_domain_group",
            "Activate, unlock or recover a pool with its officers.",
        ),
        Deferred(
            "officers",
            ".security_domain.officers_commands:officers_group",
            "Create officer keys for a rehearsal.",
        ),
        Deferred(
            "ceremony",
            ".security_domain.ceremony_commands:ceremony_group",
            "Run a ceremony plan and record a transcript.",
        ),
        Deferred(
            "attest",
            ".security_domain.attest_command:attest",
            "Verify each partition's attestation evidence.",
        ),
        Deferred("backup", ".backup.backup_commands:backup_group", "Back up and restore all keys."),
        Deferred("rehearse", ".tools.demo_commands:rehearse", "Rehearse disaster recovery."),
    ],
    "Chaos tests": [
        Deferred("chaos", ".tools.chaos_command:chaos", "Test a program or the pool while partitions fail."),
        Deferred("kill", ".pool.pool_commands:kill", "Kill or pause a partition's processes."),
        Deferred(
            "fault", ".testing.fault_commands:fault_group", "Inject request errors, or hold a process fault."
        ),
        Deferred(
            "clock", ".testing.clock_commands:clock_group", "Move the time of a testing pool's objects."
        ),
        Deferred("reset", ".testing.reset_command:reset", "Return a testing pool to its seeded state."),
        Deferred(
            "region", ".testing.region_commands:region_group", "Add a second region, and rehearse outages."
        ),
        Deferred("pytest-server", ".testing.server_command:pytest_server", help=None),
    ],
    "Operate a pool": [
        Deferred("fabric", ".tools.fabric_command:fabric", "Patch, drain, restart and fail over partitions."),
        Deferred("firmware", ".tools.firmware_commands:firmware_group", "Build firmware, and publish it."),
        Deferred("audit", ".audit.audit_commands:audit_group", "Read and verify the audit logs."),
        Deferred("console", "hsm_pool.console.command:console", "Serve the web console."),
        Deferred("apply", ".pool.apply_command:apply", "Create what a seed file declares."),
        Deferred("pools", ".pool.pools_command:pools", "List the pools that run on this machine."),
        Deferred(
            "machines", ".pool.machines_command:machines_group", "Create a pool that runs on three machines."
        ),
    ],
    "Azure programs": [
        Deferred(
            "run", ".pool.programs.run_command:run", "Run a program against the pool, with its Azure URLs."
        ),
        Deferred("env", ".pool.programs.env_commands:env", "Print environment variables for Azure SDKs."),
        Deferred("az-setup", ".pool.programs.env_commands:az_setup", "Prepare az for this pool."),
        Deferred("deploy", ".pool.programs.deploy_command:deploy", "Deploy a Bicep file or an ARM template."),
        Deferred("access", ".access.report_commands:access_group", "Find the roles that a program needs."),
        Deferred("compat", ".tools.compat_commands:compat_group", "Report requests that Azure would reject."),
        Deferred(
            "policy", ".tools.policy_commands:policy_group", "Report violations of Azure Policy assignments."
        ),
        Deferred(
            "openapi", ".tools.openapi_command:openapi", "Describe the REST API as an OpenAPI document."
        ),
    ],
    "Key Vault": [
        Deferred("vault", ".vaults.vault_commands:vault_group", "Create and manage key vaults."),
        Deferred("secret", ".vaults.secret_commands:secret_group", "Set and read the secrets of vaults."),
        Deferred(
            "certificate",
            ".certificates.certificate_commands:certificate_group",
            "Create, renew and import certificates.",
        ),
        Deferred("events", ".vaults.events_command:events", "List or follow the events of a vault."),
    ],
    "Other protocols": [
        Deferred("pkcs11", ".tools.pkcs11_commands:pkcs11_group", "Use the pool through PKCS #11."),
        Deferred("payment", ".payment.payment_commands:payment_group", "Manage and use the Payment HSM."),
    ],
}


@click.group(
    cls=PlatformGroup,
    sections=_SECTIONS,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog="Exit codes: 0 done, 1 failed, 2 usage, 3 not activated or locked, 4 share refused or quorum "
    "missing, 5 unreachable, 6 signature or evidence refused, 7 outcome unknown, 8 chaos run failed, "
    "130 interrupted.",
)
@click.version_option(__version__)
def mhsm() -> None:
    """Simulate an Azure Managed HSM pool. Not for production keys.

    \b
    Start a pool for gRPC clients:
      mhsm setup
      mhsm up --activate
    Learn to run a security-domain ceremony:
      mhsm help first-ceremony
    Test a program while partitions fail:
      mhsm chaos --program "python app.py"
    Run an unchanged Azure program against a temporary pool:
      mhsm run --temporary -- python app.py
    """  # noqa: D301 - click does not rewrap a paragraph that starts with \b


def main() -> None:
    try:
        from hsm_pool.cli.common import runner  # slow to import, so Ctrl-C may arrive here
    except KeyboardInterrupt:
        click.echo("mhsm: interrupted", err=True)
        sys.exit(130)
    runner.main(mhsm)
