"""mhsm certificate issuer and contact: a vault's certificate issuers and expiry contacts."""

from __future__ import annotations

import click

from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import CommonOptions, request_id_option
from hsm_pool.cli.vaults.vault_objects import document, in_vault, plain_name
from hsm_pool.client.command_lines import command
from mhsm.certificates.v1 import certificates_pb2


@click.group("issuer", cls=LazyGroup)
def issuer_group() -> None:
    """Manage a vault's certificate issuers, which you select with --issuer when you create a certificate.

    An issuer whose provider is "Test" is a CA inside the vault, and issues certificates immediately. Issuers
    with other providers are stored, but those providers are never contacted.
    """


@issuer_group.command("set")
@click.argument("name")
@click.option(
    "--provider",
    default="",
    help="Name of the CA provider. By default it is unchanged, or Test for a new issuer.",
)
@click.option("--account-id", default="", help="Account id at the provider.")
@click.option("--organization-id", default="", help="Organization id at the provider.")
@click.option(
    "--enable/--disable",
    "enabled",
    default=None,
    help="Enable or disable the issuer. A disabled issuer issues no certificates.",
)
@request_id_option
@in_vault
def set_issuer(
    name: str,
    vault: str,
    provider: str,
    account_id: str,
    organization_id: str,
    enabled: bool | None,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Create or update an issuer."""
    with common.connect() as pool:
        issuer = pool.set_certificate_issuer(
            f"vaults/{vault}/issuers/{name}",
            provider=provider,
            account_id=account_id,
            organization_id=organization_id,
            enabled=enabled,
            request_id=request_id,
        )
    next_steps = command("mhsm certificate create NAME --dns-name HOST --issuer {}", name)
    _show_issuer(issuer, common, next_steps)


@issuer_group.command("show")
@click.argument("name")
@in_vault
def show_issuer(name: str, vault: str, common: CommonOptions) -> None:
    """Show an issuer."""
    with common.connect() as pool:
        _show_issuer(pool.get_certificate_issuer(f"vaults/{vault}/issuers/{name}"), common, "")


@issuer_group.command("list")
@in_vault
def list_issuers(vault: str, common: CommonOptions) -> None:
    """List the issuers."""
    with common.connect() as pool:
        issuers = pool.list_certificate_issuers(vault)
    rows = [(plain_name(issuer.name), issuer.provider) for issuer in issuers]
    common.report_table({"issuers": [document(issuer) for issuer in issuers]}, ("name", "provider"), rows)


@issuer_group.command("delete")
@click.argument("name")
@request_id_option
@in_vault
def delete_issuer(name: str, vault: str, request_id: str, common: CommonOptions) -> None:
    """Remove an issuer. The certificates that it issued are unaffected."""
    with common.connect() as pool:
        pool.delete_certificate_issuer(f"vaults/{vault}/issuers/{name}", request_id)
    next_steps = "mhsm certificate issuer list"
    common.report({"deleted": name}, text=f"removed {name}", next_steps=next_steps)


def _show_issuer(issuer: certificates_pb2.Issuer, common: CommonOptions, next_steps: str) -> None:
    lines = [plain_name(issuer.name), f"  provider {issuer.provider}"]
    lines += [] if issuer.enabled else ["  disabled"]
    lines += [f"  account {issuer.account_id}"] if issuer.account_id else []
    lines += [f"  organization {issuer.organization_id}"] if issuer.organization_id else []
    common.report({"issuer": document(issuer)}, text=lines, next_steps=next_steps)


@click.group("contact", cls=LazyGroup)
def contact_group() -> None:
    """Manage the contacts for certificate expiry notices.

    The pool sends no email. It only stores the contacts, so that other programs can read them and send the
    notices.
    """


@contact_group.command("add", short_help="Add or update a contact for expiry notices.")
@click.argument("email")
@click.option("--name", "person", help="The contact's name.")
@click.option("--phone", help="The contact's phone number.")
@request_id_option
@in_vault
def add_contact(
    email: str, vault: str, person: str | None, phone: str | None, request_id: str, common: CommonOptions
) -> None:
    """Add a contact for certificate expiry notices, or update the contact that has this email address."""
    with common.connect() as pool:
        known = pool.get_certificate_contacts(vault)
        before = next((entry for entry in known if entry.email == email), certificates_pb2.Contact())
        added = certificates_pb2.Contact(
            email=email,
            name=before.name if person is None else person,
            phone=before.phone if phone is None else phone,
        )
        changed = [added if entry.email == email else entry for entry in known]
        contacts = pool.set_certificate_contacts(
            vault, changed if added in changed else [*known, added], request_id
        )
    _show_contacts(contacts, common, "mhsm certificate contact list")


@contact_group.command("list")
@in_vault
def list_contacts(vault: str, common: CommonOptions) -> None:
    """List the contacts."""
    with common.connect() as pool:
        _show_contacts(pool.get_certificate_contacts(vault), common, "")


@contact_group.command("delete")
@click.argument("email")
@request_id_option
@in_vault
def delete_contact(email: str, vault: str, request_id: str, common: CommonOptions) -> None:
    """Remove a contact."""
    with common.connect() as pool:
        left = [entry for entry in pool.get_certificate_contacts(vault) if entry.email != email]
        contacts = pool.set_certificate_contacts(vault, left, request_id)
    _show_contacts(contacts, common, "")


def _show_contacts(contacts: list[certificates_pb2.Contact], common: CommonOptions, next_steps: str) -> None:
    lines = ["  ".join(filter(None, (entry.email, entry.name, entry.phone))) for entry in contacts]
    result = {"contacts": [document(entry) for entry in contacts]}
    text = lines or "there is no contact"
    common.report(result, text=text, next_steps=next_steps)
