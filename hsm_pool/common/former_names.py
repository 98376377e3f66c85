"""Keeps the old names of moved modules importable. Importing an old name emits a DeprecationWarning.

``_PACKAGES`` lists the packages that moved as a whole. Single modules are listed in ``_MOVED`` or
``_RENAMED``.
"""

from __future__ import annotations

import importlib
import sys
import warnings
from collections.abc import Sequence
from importlib.machinery import ModuleSpec
from importlib.util import find_spec, spec_from_loader
from types import CodeType, ModuleType
from typing import TYPE_CHECKING, Final, cast

if TYPE_CHECKING:
    from importlib.abc import InspectLoader, Loader

_ROOT: Final = "hsm_pool."
_PACKAGES: Final = {
    "audit": "partition.audit",
    "backup": "partition.backup",
    "ceremony": "partition.ceremony",
    "ceremony_runner": "tools.ceremony_runner",
    "core": "partition.core",
    "crypto": "partition.crypto",
    "demo": "tools.demo",
    "enclave": "partition.attestation",
    "firmware": "partition.attestation",
    "net": "partition.api.grpc",
    "node.supervision": "node.process_control",
    "node_agent": "node",
    "observability": "partition.observability",
    "partition.faces": "partition.api",
    "partition.faces.grpc": "partition.api.grpc",
    "partition.faces.rest": "partition.api.rest",
    "partition.life": "partition.runtime",
    "provisioning": "node",
    "rehearsal": "tools.rehearsal",
    "rest": "partition.api.rest",
    "store": "partition.store",
    "tokens": "partition.tokens",
}
_MOVED: Final = {
    ("", "common"): "former_names settings",
    ("", "common.azure"): "azure_hosts azure_subscription",
    ("", "common.files"): "atomic_write moved_directory regular_files",
    ("", "common.network"): "inner_channels rpc_errors",
    ("", "tools.harness"): "interruption operator_command",
    ("cli", "cli.access"): "client_commands role_commands token_commands",
    ("cli", "cli.audit"): "audit_commands audit_files audit_proof_commands",
    ("cli", "cli.backup"): "backup_commands",
    ("cli", "cli.certificates"): (
        "certificate_commands certificate_file_commands certificate_files certificate_issuer_commands "
        "certificate_output certificate_policies certificate_request_commands"
    ),
    ("cli", "cli.common"): (
        "any_case failures files lazy options output plain_table platforms progress suggestions terminal"
    ),
    ("cli", "cli.keys"): (
        "crypto_commands key_attestation_commands key_commands key_options key_output release_commands "
        "release_policy_options rotation_commands secure_wrap_commands"
    ),
    ("cli", "cli.pool"): (
        "cloud_options machines_command pool_commands pools_command setup_command status_command"
    ),
    ("cli", "cli.pool.programs"): "env_commands run_command temporary_pool",
    ("cli", "cli.pool.up"): "pool_start start_failures up_command",
    ("cli", "cli.security_domain"): (
        "attempts attest_command begin_ceremony_commands ceremony_commands ceremony_progress evidence_files "
        "officers_commands restore_blob_commands security_domain_commands submit_share_command"
    ),
    ("cli", "cli.tools"): (
        "chaos_command demo_commands firmware_commands help_command openapi_command pkcs11_commands "
        "proto_commands"
    ),
    ("cli", "cli.vaults"): (
        "secret_commands secret_files secret_import_command vault_commands vault_objects vault_run_command"
    ),
    ("cli", "node.process_control"): "process_facts",
    ("cli.pool", "cli.pool.programs"): "env_commands run_command temporary_pool",
    ("cli.pool", "cli.pool.up"): (
        "pool_settings pool_start start_failures start_readiness up_command up_options up_report "
        "with_loaded_seed"
    ),
    ("cli.vaults", "seed"): "secret_files",
    ("client", "client.azure"): "azure_blobs azure_environment compat_summary",
    ("client", "client.builders"): (
        "backup_calls certificate_calls compat_calls role_calls secret_calls testing_calls vault_calls"
    ),
    ("client", "client.transport"): (
        "async_call_stream call_stream channels hedged_call hedging retry streamed_calls"
    ),
    ("client", "data_directory"): "development_client",
    ("cloud", "cloud.process"): "api",
    ("cloud", "cloud.programs"): "az_profile environment vault_urls",
    ("cloud", "cloud.routing"): "rejections routes",
    ("cloud", "cloud.sign_in"): "entra",
    ("cloud", "cloud.tenant"): "principals",
    ("cloud", "node.cloud"): "hosted_pool",
    ("common", "common.audit"): "audit_export",
    ("common", "common.azure"): (
        "azure_hosts azure_subscription backup_job cloud_identity compat_rules development_authority "
        "request_schema"
    ),
    ("common", "common.files"): "atomic_write moved_directory regular_files",
    ("common", "common.health"): "etcd_versions starting",
    ("common", "common.keys"): "algorithms jwk key_kinds",
    ("common", "common.network"): (
        "http_requests inner_channels issuer_server request_bounds router rpc_errors"
    ),
    ("common", "common.process"): "fast_imports",
    ("identity", "cloud.process"): "attestation_authority azure_directory backup_courier backup_work",
    ("identity", "data_directory"): "development_client issuer_files",
    ("net", "partition.services.keys"): "key_creation key_release named_keys secure_wrap",
    ("net", "partition.services.pipeline"): "admission authorization mutations",
    ("node", "cloud.process"): "attestation_authority azure_directory backup_courier backup_work",
    ("node", "data_directory"): "issuer_files",
    ("node", "identity"): "development_client issuer_key_cache issuer_key_fetcher",
    ("node", "node.cloud"): "extension_pool hosted_pool link_process",
    ("node", "node.etcd"): "etcd_archive etcd_binary etcd_package store_disk store_member",
    ("node", "node.node_agent"): "agent exit_notice partition_admission renewal",
    (
        "node",
        "node.process_control",
    ): "bind_mounts ownership partition_states pidfd process_facts processes sandbox users",
    ("node", "node.provisioning"): (
        "client_renewal data_directory external_store grpc_settings layout machines pki port_reservations "
        "ports"
    ),
    ("node", "node.supervisor"): "shared_port",
    ("node.provisioning", "node.cloud"): "cloud_certificates",
    ("node.supervision", "node.cloud"): "local_cloud",
    ("node.supervision", "node.node_agent"): "agent exit_notice partition_admission renewal",
    ("node.supervision", "node.supervisor"): "shared_port start_order",
    ("partition", "common.azure"): "cloud_identity",
    ("partition", "common.network"): "http_requests",
    ("partition", "partition.ceremony"): (
        "ceremonies ceremony_attempts ceremony_completion ceremony_start epochs"
    ),
    ("partition", "partition.runtime"): "activation admissions command_counter partition serving",
    ("partition", "partition.runtime.jobs"): "housekeeping",
    ("partition", "partition.services.admin"): "backups",
    ("partition.api.grpc", "partition.runtime"): "peer_client",
    ("partition.api.rest", "common.network"): "router",
    ("partition.api.rest", "partition.api.http"): "connection http_server messages shared_listener",
    ("partition.attestation", "partition.firmware"): (
        "bounded_reads image measurement published_images running slots update"
    ),
    ("partition.attestation", "partition.runtime"): "healing",
    ("partition.attestation", "partition.sandbox"): "confinement hardening landlock system_calls",
    ("partition.core", "common"): "json_fields",
    ("partition.core", "common.keys"): "key_kinds",
    ("partition.core", "common.network"): "request_bounds",
    ("partition.core", "partition.core.access"): "role_management roles vault_access",
    ("partition.core", "partition.core.certificates"): (
        "certificate_issuers certificate_names certificate_policy certificate_policy_fields "
        "certificate_requests distinguished_names"
    ),
    ("partition.core", "partition.core.cluster"): "epochs fair_queue freshness membership restore",
    ("partition.core", "partition.core.keys"): (
        "external_endpoints external_keys host_names key_release key_transfer key_use release_policy "
        "secure_wrap"
    ),
    ("partition.core", "partition.core.objects"): "lifecycle pool_limits rotation vaults",
    ("partition.core.keys", "common"): "host_names",
    ("partition.crypto", "common"): "secret",
    ("partition.crypto", "common.keys"): "algorithms jwk",
    ("partition.crypto", "partition.pki"): "certificate_files certificate_reading certificates pfx",
    ("partition.observability", "common"): "logs",
    ("partition.runtime", "partition.ceremony"): (
        "ceremonies ceremony_attempts ceremony_completion ceremony_start epochs"
    ),
    ("partition.runtime", "partition.pki"): "certificate_creation",
    ("partition.runtime", "partition.runtime.jobs"): "housekeeping",
    ("partition.services", "partition.services.admin"): (
        "audit_log backup_jobs backups controller pool pool_settings roles security_domain"
    ),
    ("partition.services", "partition.services.keys"): (
        "azure_fields crypto key_creation key_release named_keys secure_wrap"
    ),
    ("partition.services", "partition.services.keys.external"): (
        "external_endpoints external_key_identity external_key_proxy external_keys"
    ),
    ("partition.services", "partition.services.pipeline"): (
        "authorization call mutations operations pages values"
    ),
    ("partition.services", "partition.services.vaults"): "certificates secrets",
    ("partition.store", "common.health"): "etcd_versions",
    ("partition.tokens", "common.azure"): "development_authority",
    ("partition.tokens", "common.network"): "issuer_server",
    ("tokens", "cloud.process"): "attestation_authority",
    ("tools", "tools.development"): "development_officers development_payment new_officers",
    ("tools", "tools.harness"): (
        "interruption operator_command program_runner service_keeper temporary_data"
    ),
}
"""Modules that moved to another package without being renamed, keyed by (former package, current package)."""
_RENAMED: Final = {
    "cli.begun_ceremony": "cli.security_domain.begin_ceremony_commands",
    "cli.ending": "cli.common.exit_codes",
    "cli.given_files": "cli.common.input_files",
    "cli.keys.key_options": "cli.common.attribute_options",
    "cli.questions": "cli.common.prompts",
    "cli.restore_progress": "status.restores",
    "cli.running": "cli.common.runner",
    "cli.up_cloud": "cli.pool.up.pool_settings",
    "client.course": "client.transport.hedged_call",
    "client.data_directory": "data_directory.pool_files",
    "client.new_file": "common.files.atomic_write",
    "client.patience": "client.transport.hedging",
    "cloud.certificates": "node.cloud.cloud_certificates",
    "cloud.settings": "data_directory.cloud_settings",
    "cloud.supervision": "node.cloud.local_cloud",
    "common.latency": "client.transport.hedging",
    "core.admission": "partition.core.cluster.fair_queue",
    "enclave.admission": "partition.attestation.admission_policy",
    "firmware.repository": "tools.firmware_repository",
    "identity.issuer": "cloud.process.server",
    "net.calls": "partition.services.pipeline.call",
    "net.interceptors": "partition.api.grpc.interceptor",
    "net.role_gate": "partition.services.pipeline.pipeline",
    "net.shares": "partition.api.grpc.quotas",
    "node.issuer": "cloud.process.server",
    "node.passage": "node.process_control.bind_mounts",
    "node.provisioning.data_directory": "data_directory.pool_files",
    "node.shown_certificates": "node.provisioning.server_certificates",
    "node.stored_choices": "node.provisioning.stored_options",
    "node.template": "node.preloader",
    "node_agent.admission": "node.node_agent.partition_admission",
    "partition.api.grpc.answers": "partition.api.grpc.responses",
    "partition.api.grpc.gate": "partition.api.grpc.interceptor",
    "partition.api.rest.front": "partition.api.rest.dispatcher",
    "partition.core.document_members": "common.json_fields",
    "partition.core.key_names": "partition.core.objects.object_names",
    "partition.core.objects.key_names": "partition.core.objects.object_names",
    "partition.core.places": "partition.core.objects.ids",
    "partition.core.requests": "partition.core.idempotency",
    "partition.core.store_room": "partition.core.cluster.store_space",
    "partition.due_work": "partition.runtime.jobs.scheduled_work",
    "partition.life.certificate_making": "partition.pki.certificate_creation",
    "partition.observability.short_start": "common.process.fast_imports",
    "partition.passes": "partition.runtime.jobs.periodic_job",
    "partition.runtime.due_work": "partition.runtime.jobs.scheduled_work",
    "partition.runtime.healing": "partition.runtime.key_transfer",
    "partition.runtime.passes": "partition.runtime.jobs.periodic_job",
    "partition.runtime.store_upkeep": "partition.runtime.jobs.store_maintenance",
    "partition.runtime.unproved_download": "partition.ceremony.unverified_download",
    "partition.services.azure_members": "partition.services.keys.azure_fields",
    "partition.services.bearers": "partition.services.pipeline.bearer_tokens",
    "partition.services.key_making": "partition.services.keys.key_creation",
    "partition.services.keys.named_keys": "partition.services.pipeline.named_objects",
    "partition.services.load": "partition.services.pipeline.load_shedding",
    "partition.services.offer": "partition.services.registry",
    "partition.services.passage": "partition.services.pipeline.pipeline",
    "partition.services.pipeline.admission": "partition.services.pipeline.load_shedding",
    "partition.services.released": "partition.services.keys.release_payload",
    "partition.store.unopened": "partition.store.lazy_records",
    "partition.store_upkeep": "partition.runtime.jobs.store_maintenance",
    "partition.unproved_download": "partition.ceremony.unverified_download",
    "provisioning.passage": "node.process_control.bind_mounts",
    "provisioning.supervisor": "node.supervisor.__main__",
    "tokens.issuer": "cloud.process.server",
    "tools.chaos.striker": "tools.chaos.injector",
    "tools.own_officers": "tools.development.development_officers",
    "usual_time": "client.transport.hedging",
    "waiting": "partition.deadline",
}
_MODULES: Final = _RENAMED | {
    f"{former}.{module}".lstrip("."): f"{current}.{module}"
    for (former, current), modules in _MOVED.items()
    for module in modules.split()
}


def current_name(name: str) -> str | None:
    """Return the current name of a moved module, or None for any other module."""
    if not name.startswith(_ROOT):
        return None
    former = name.removeprefix(_ROOT)
    package, _, module = former.rpartition(".")
    moved = _MODULES.get(former) or _PACKAGES.get(former)
    if moved is None and package in _PACKAGES:
        moved = f"{_PACKAGES[package]}.{module}"
    if moved is None:
        return None
    return current_name(_ROOT + moved) or _ROOT + moved  # it may have moved again


class _FormerNames:
    """An import hook that makes the old name of a moved module an alias of the same module object.

    It implements importlib's finder and loader interfaces. It does not inherit from them, because importing
    ``importlib.abc`` is slow.
    """

    def find_spec(
        self, fullname: str, path: Sequence[str] | None = None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        del path, target
        now = current_name(fullname)
        found = find_spec(now) if now else None
        if found is None:
            return None
        is_package = fullname.removeprefix(_ROOT) in _PACKAGES
        return spec_from_loader(fullname, cast("Loader", self), origin=found.origin, is_package=is_package)

    def create_module(self, spec: ModuleSpec) -> None:
        del spec

    def exec_module(self, module: ModuleType) -> None:
        now = current_name(module.__name__)
        assert now is not None
        if module.__name__.removeprefix(_ROOT) in _PACKAGES:
            return  # an empty package, whose submodules this finder resolves
        warnings.warn(f"{module.__name__} is {now} now", DeprecationWarning, stacklevel=2)
        sys.modules[module.__name__] = importlib.import_module(now)

    def get_code(self, fullname: str) -> CodeType | None:
        """Return a moved module's code object, so that ``python -m`` still works with its old name."""
        spec = find_spec(current_name(fullname) or fullname)
        assert spec is not None
        return cast("InspectLoader", spec.loader).get_code(spec.name)

    def get_source(self, fullname: str) -> str | None:
        del fullname
        return None


def install() -> None:
    if not any(isinstance(finder, _FormerNames) for finder in sys.meta_path):
        # Insert first, or the default finder would load a moved package's modules a second time.
        sys.meta_path.insert(0, _FormerNames())
