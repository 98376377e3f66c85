"""Routes for full backup and restore. Source: Azure Key Vault REST API, HSM backup and restore."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Final
from urllib.parse import parse_qs

from hsm_pool import limits
from hsm_pool.common.azure import compat_rules
from hsm_pool.common.azure.backup_job import KEY_NOT_RESTORED, BackupJob
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField, RestoreState
from hsm_pool.partition.api.rest.call import POLL_SOON, Response, RestCall, Route
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.api.rest.errors import code_of
from hsm_pool.partition.services.admin.backup_jobs import Kind, Storage
from hsm_pool.partition.services.registry import Services

_SERVICE: Final = "/mhsm.backup.v1.BackupJobs/"
_CODE_BY_REASON: Final = {KEY_NOT_RESTORED: "No key versions are updated"}
"""Azure's error codes for jobs that :func:`code_of` cannot derive."""


class BackupRoutes:
    def __init__(self, services: Services) -> None:
        self._jobs = services.backup_jobs
        self._compatibility = services.compatibility

    def routes(self) -> Sequence[Route]:
        return (
            Route("POST", "/backup", _SERVICE + "BeginBackup", self._backup),
            Route("POST", "/prebackup", _SERVICE + "BeginBackup", self._check_backup),
            Route("GET", "/backup/<job>/pending", _SERVICE + "GetBackupJob", self._backup_status),
            Route("PUT", "/restore", _SERVICE + "BeginRestore", self._restore),
            Route("PUT", "/prerestore", _SERVICE + "BeginRestore", self._check_restore),
            Route("PUT", "/keys/<name>/restore", _SERVICE + "BeginRestore", self._restore_key),
            Route("GET", "/restore/<job>/pending", _SERVICE + "GetRestoreJob", self._restore_status),
        )

    def _backup(self, request: RestCall) -> Response:
        return self._begin(request, "backup", request.fields())

    def _check_backup(self, request: RestCall) -> Response:
        return self._begin(request, "check_backup", request.fields())

    def _restore(self, request: RestCall) -> Response:
        return self._begin_restore(request, "restore", "folderToRestore")

    def _check_restore(self, request: RestCall) -> Response:
        return self._begin_restore(request, "check_restore", "folderToRestore")

    def _restore_key(self, request: RestCall) -> Response:
        return self._begin_restore(request, "restore_key", "folder", str(request.select_object().object_id))

    def _begin_restore(self, request: RestCall, kind: Kind, field_name: str, key: str = "") -> Response:
        fields = request.fields()
        folder = _text(fields, field_name)
        if not folder:
            raise InvalidField(f"{field_name} must be set to the name of the backup folder", field=field_name)
        return self._begin(request, kind, fields.nested("sasTokenParameters"), folder, key)

    def _begin(
        self, request: RestCall, kind: Kind, storage: JsonFields, folder: str = "", key: str = ""
    ) -> Response:
        operation = "backup" if kind in {"backup", "check_backup"} else "restore"
        request.url("")  # reject an invalid Host header before the job starts
        address, host = request.http.address, request.http.headers.get("host", "")
        rule = compat_rules.ONE_BACKUP_JOB
        message = f"started a {operation} while another job was in progress"
        user_agent = request.http.headers.get("user-agent", "")
        report = partial(self._compatibility.record, rule, "", message, user_agent)
        try:
            job, overlaps = self._jobs.begin(
                kind,
                request.token,
                self._check_signature(_storage(storage), kind, user_agent),
                folder,
                key,
                address=address,
                host=host,
                exclusive=self._compatibility.enforces(rule),
            )
        except RestoreState:
            report()
            raise Violation(rule, message, 409, "Conflict", error_type=RestoreState).error() from None
        if overlaps:
            report()
        return _job_response(request, job, operation, 202)

    def _check_signature(self, storage: Storage, kind: Kind, user_agent: str) -> Storage:
        """Report a malformed SAS. If that is enforced, a pre-check starts and fails; other jobs get a 400."""
        fields = parse_qs(storage.shared_access_signature.removeprefix("?"))
        has_expiry = "se" in fields or "si" in fields  # a stored access policy can hold the expiry
        if storage.managed_identity or (has_expiry and "sig" in fields):
            return storage
        rule = compat_rules.BACKUP_SAS_FORMAT
        message = "sent a SAS without an expiry or a signature"
        self._compatibility.record(rule, "", message, user_agent)
        if not self._compatibility.enforces(rule):
            return storage
        error = Violation(rule, message, code="BadRequest", azure_text="The SAS token is malformed.").error()
        if kind in {"check_backup", "check_restore"}:
            return replace(storage, rejection=error.message)
        raise error

    def _backup_status(self, request: RestCall) -> Response:
        return _job_response(request, self._jobs.get(request.names["job"]), "backup")

    def _restore_status(self, request: RestCall) -> Response:
        return _job_response(request, self._jobs.get(request.names["job"]), "restore")


def _storage(fields: JsonFields) -> Storage:
    url, signature = _text(fields, "storageResourceUri"), _text(fields, "token")
    by_identity = fields.flag("useManagedIdentity") or False
    if not url:
        field = fields.field("storageResourceUri")
        raise InvalidField(f"{field} must be set to the URL of a storage container", field=field)
    if bool(signature) == by_identity:
        field = fields.field("token")
        raise InvalidField(
            "exactly one of token (a shared access signature) and useManagedIdentity must be set", field=field
        )
    return Storage(url, signature, by_identity)


def _text(fields: JsonFields, name: str) -> str:
    """Return a string field that will become part of a URL, or "" if it is absent."""
    found, field = fields.string(name), fields.field(name)
    if len(found) > limits.STORAGE_TEXT_LENGTH_MAX or not (found.isascii() and found.isprintable()):
        requirement = f"at most {limits.STORAGE_TEXT_LENGTH_MAX} printable ASCII characters"
        raise InvalidField(f"{field} must have {requirement}", field=field)
    return found


def _job_response(request: RestCall, job: BackupJob, operation: str, status: int = 200) -> Response:
    error: dict[str, Any] | None = None
    if job.error_reason:
        code = _CODE_BY_REASON.get(job.error_reason) or code_of(job.error_reason)
        error = {"code": code, "message": job.error_message, "innererror": None}
    document = {
        "status": job.status,
        "statusDetails": job.error_message or None,
        "error": error,
        "startTime": job.started_at,
        "endTime": job.ended_at,
        "jobId": job.job_id,
    }
    if operation == "backup":
        document["azureStorageBlobContainerUri"] = job.folder_url or None
    headers = {"azure-asyncoperation": request.url(f"/{operation}/{job.job_id}/pending")}
    return Response(document, status, headers | (POLL_SOON if job.status == "InProgress" else {}))
