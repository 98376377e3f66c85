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
    ("", "common"): (
        "atomic_write azure_hosts azure_subscription former_names inner_channels moved_directory "
        "regular_files rpc_errors settings"
    ),
    ("partition", "common"): ("http_requests cloud_identity"),
    ("partition.core", "common"): ("key_kinds json_fields request_bounds"),
    ("partition.crypto", "common"): ("jwk algorithms secret"),
    ("partition.tokens", "common"): ("development_authority issuer_server"),
    ("partition.observability", "common"): ("logs"),
    ("partition.store", "common"): ("etcd_versions"),
    ("partition.core", "partition.core.objects"): ("lifecycle pool_limits vaults rotation"),
    ("partition.core", "partition.core.keys"): (
        "key_use key_release key_transfer release_policy secure_wrap external_keys external_endpoints "
        "host_names"
    ),
    ("partition.core", "partition.core.certificates"): (
        "certificate_issuers certificate_names certificate_policy certificate_policy_fields "
        "certificate_requests distinguished_names"
    ),
    ("partition.core", "partition.core.access"): ("roles role_management vault_access"),
    ("partition.core", "partition.core.cluster"): ("epochs fair_queue freshness membership restore"),
    ("partition.runtime", "partition.runtime.jobs"): ("housekeeping"),
    ("partition.runtime", "partition.ceremony"): (
        "ceremonies ceremony_attempts ceremony_completion ceremony_start epochs"
    ),
    ("partition.runtime", "partition.pki"): ("certificate_creation"),
    ("partition.crypto", "partition.pki"): ("certificate_files certificate_reading certificates pfx"),
    ("partition.attestation", "partition.firmware"): (
        "image published_images slots update bounded_reads running measurement"
    ),
    ("partition.attestation", "partition.sandbox"): ("confinement hardening landlock system_calls"),
    ("partition.services", "partition.services.pipeline"): (
        "authorization call operations mutations values pages"
    ),
    ("partition.services", "partition.services.keys"): (
        "crypto key_creation key_release secure_wrap named_keys azure_fields"
    ),
    ("partition.services", "partition.services.vaults"): ("secrets certificates"),
    ("partition.services", "partition.services.keys.external"): (
        "external_endpoints external_key_identity external_key_proxy"
    ),
    ("partition.services", "partition.services.admin"): (
        "audit_log backups backup_jobs controller pool pool_settings roles security_domain"
    ),
    ("partition.api.rest", "partition.api.http"): ("http_server connection shared_listener messages"),
    ("node", "node.provisioning"): (
        "client_renewal data_directory external_store grpc_settings layout machines pki port_reservations "
        "ports"
    ),
    ("node", "node.supervision"): (
        "agent bind_mounts exit_notice ownership partition_admission partition_states pidfd process_facts "
        "processes renewal sandbox shared_port users"
    ),
    ("node", "node.etcd"): ("etcd_archive etcd_binary etcd_package store_disk store_member"),
    ("node", "identity"): (
        "issuer issuer_files issuer_key_cache issuer_key_fetcher attestation_authority azure_directory "
        "development_client backup_courier backup_work"
    ),
    ("cli", "cli.common"): (
        "any_case failures files lazy options output plain_table platforms progress suggestions terminal"
    ),
    ("cli", "cli.pool"): (
        "cloud_options env_commands machines_command pool_commands pool_start pools_command run_command "
        "setup_command start_failures status_command temporary_pool up_command"
    ),
    ("cli", "cli.keys"): (
        "crypto_commands key_attestation_commands key_commands key_options key_output release_commands "
        "release_policy_options rotation_commands secure_wrap_commands"
    ),
    ("cli", "cli.vaults"): (
        "secret_commands secret_files secret_import_command vault_commands vault_objects vault_run_command"
    ),
    ("cli", "cli.certificates"): (
        "certificate_commands certificate_file_commands certificate_files certificate_issuer_commands "
        "certificate_output certificate_policies certificate_request_commands"
    ),
    ("cli", "cli.security_domain"): (
        "attempts attest_command evidence_files begin_ceremony_commands ceremony_commands "
        "ceremony_progress officers_commands restore_blob_commands security_domain_commands "
        "submit_share_command"
    ),
    ("cli", "cli.access"): ("client_commands role_commands token_commands"),
    ("cli", "cli.audit"): ("audit_commands audit_files audit_proof_commands"),
    ("cli", "cli.backup"): "backup_commands",
    ("cli", "cli.tools"): (
        "chaos_command demo_commands firmware_commands help_command openapi_command pkcs11_commands "
        "proto_commands"
    ),
}
"""Modules that moved to another package without being renamed, keyed by (former package, current package)."""
_RENAMED: Final = {
    "cli.begun_ceremony": "cli.security_domain.begin_ceremony_commands",
    "cli.ending": "cli.common.exit_codes",
    "cli.given_files": "cli.common.input_files",
    "cli.keys.key_options": "cli.common.attribute_options",
    "cli.process_facts": "node.supervision.process_facts",
    "cli.questions": "cli.common.prompts",
    "cli.restore_progress": "status.restores",
    "cli.running": "cli.common.runner",
    "cli.up_cloud": "cli.pool.pool_settings",
    "client.course": "client.hedged_call",
    "client.new_file": "common.atomic_write",
    "client.patience": "client.hedging",
    "cloud.certificates": "node.provisioning.cloud_certificates",
    "cloud.hosted_pool": "node.hosted_pool",
    "cloud.supervision": "node.supervision.local_cloud",
    "common.latency": "client.hedging",
    "core.admission": "partition.core.cluster.fair_queue",
    "enclave.admission": "partition.attestation.admission_policy",
    "firmware.repository": "tools.firmware_repository",
    "identity.development_client": "client.development_client",
    "interruption": "tools.interruption",
    "net.admission": "partition.services.pipeline.admission",
    "net.authorization": "partition.services.pipeline.authorization",
    "net.calls": "partition.services.pipeline.call",
    "net.interceptors": "partition.api.grpc.interceptor",
    "net.key_creation": "partition.services.keys.key_creation",
    "net.key_release": "partition.services.keys.key_release",
    "net.mutations": "partition.services.pipeline.mutations",
    "net.named_keys": "partition.services.keys.named_keys",
    "net.role_gate": "partition.services.pipeline.pipeline",
    "net.secure_wrap": "partition.services.keys.secure_wrap",
    "net.shares": "partition.api.grpc.quotas",
    "node.passage": "node.supervision.bind_mounts",
    "node.provisioning.data_directory": "client.data_directory",
    "node.shown_certificates": "node.provisioning.server_certificates",
    "node.stored_choices": "node.provisioning.stored_options",
    "node_agent.admission": "node.supervision.partition_admission",
    "operator_command": "tools.operator_command",
    "partition.activation": "partition.runtime.activation",
    "partition.admissions": "partition.runtime.admissions",
    "partition.api.grpc.answers": "partition.api.grpc.responses",
    "partition.api.grpc.gate": "partition.api.grpc.interceptor",
    "partition.api.grpc.peer_client": "partition.runtime.peer_client",
    "partition.api.rest.front": "partition.api.rest.dispatcher",
    "partition.api.rest.router": "common.router",
    "partition.attestation.healing": "partition.runtime.healing",
    "partition.backups": "partition.services.admin.backups",
    "partition.ceremonies": "partition.ceremony.ceremonies",
    "partition.ceremony_attempts": "partition.ceremony.ceremony_attempts",
    "partition.ceremony_completion": "partition.ceremony.ceremony_completion",
    "partition.ceremony_start": "partition.ceremony.ceremony_start",
    "partition.command_counter": "partition.runtime.command_counter",
    "partition.core.document_members": "common.json_fields",
    "partition.core.key_names": "partition.core.objects.object_names",
    "partition.core.keys.host_names": "common.host_names",
    "partition.core.objects.key_names": "partition.core.objects.object_names",
    "partition.core.places": "partition.core.objects.ids",
    "partition.core.requests": "partition.core.idempotency",
    "partition.core.store_room": "partition.core.cluster.store_space",
    "partition.due_work": "partition.runtime.jobs.scheduled_work",
    "partition.epochs": "partition.ceremony.epochs",
    "partition.housekeeping": "partition.runtime.jobs.housekeeping",
    "partition.life.certificate_making": "partition.pki.certificate_creation",
    "partition.observability.short_start": "common.fast_imports",
    "partition.partition": "partition.runtime.partition",
    "partition.passes": "partition.runtime.jobs.periodic_job",
    "partition.runtime.due_work": "partition.runtime.jobs.scheduled_work",
    "partition.runtime.passes": "partition.runtime.jobs.periodic_job",
    "partition.runtime.store_upkeep": "partition.runtime.jobs.store_maintenance",
    "partition.runtime.unproved_download": "partition.ceremony.unverified_download",
    "partition.services.azure_members": "partition.services.keys.azure_fields",
    "partition.services.bearers": "partition.services.pipeline.bearer_tokens",
    "partition.services.external_keys": "partition.services.keys.external.external_keys",
    "partition.services.key_making": "partition.services.keys.key_creation",
    "partition.services.keys.named_keys": "partition.services.pipeline.named_objects",
    "partition.services.load": "partition.services.pipeline.admission",
    "partition.services.offer": "partition.services.registry",
    "partition.services.passage": "partition.services.pipeline.pipeline",
    "partition.services.released": "partition.services.keys.release_payload",
    "partition.serving": "partition.runtime.serving",
    "partition.store.unopened": "partition.store.lazy_records",
    "partition.store_upkeep": "partition.runtime.jobs.store_maintenance",
    "partition.unproved_download": "partition.ceremony.unverified_download",
    "provisioning.passage": "node.supervision.bind_mounts",
    "tokens.attestation_authority": "identity.attestation_authority",
    "tokens.issuer": "identity.issuer",
    "tools.own_officers": "tools.development_officers",
    "usual_time": "client.hedging",
    "waiting": "partition.deadline",
    "tools.chaos.striker": "tools.chaos.injector",
    "cli.vaults.secret_files": "seed.secret_files",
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
