"""Verifies the lines of a log's checkpoint files: the signatures, and the chain from one to the next."""

from __future__ import annotations

from typing import Any

from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.checkpoint import (
    FIRST_PREVIOUS,
    Checkpoint,
    CheckpointInvalid,
    Note,
    SignerKey,
)
from hsm_pool.partition.audit.cosignatures import Cosignatures
from hsm_pool.partition.audit.signers import Signers


class CheckpointLines:
    """Checks consecutive lines of the log ``name``, which belongs to ``partition``."""

    def __init__(self, name: str, partition: int, signers: Signers, cosignatures: Cosignatures) -> None:
        self._name = name
        self._partition = partition
        self._signers = signers
        self._cosignatures = cosignatures
        self.found: list[Checkpoint] = []
        self.cosigned: set[int] = set()
        """The numbers of the checkpoints that another partition has cosigned."""

    def error_in(self, line: bytes, file_name: str) -> str:
        """Return what is wrong with the next line, or "". The text can contain the file's content."""
        try:
            self._check_entry(files.parse(line, file_name))
        except (CheckpointInvalid, files.Unreadable, KeyError, TypeError) as error:
            return f"{file_name}: {error}"
        return ""

    def _check_entry(self, value: dict[str, Any]) -> None:
        if "checkpoint" in value:
            self._check_note(Note.parse(value["checkpoint"]))
        elif "cosignatures" in value:
            if not self.found or value["number"] != self.found[-1].number:
                raise CheckpointInvalid(
                    "a cosignature line must come after the checkpoint that it signs, and before the next one"
                )
            self._check_cosignatures(self.found[-1], value["cosignatures"])
        elif "signer" in value:
            self._signers.trust(SignerKey.from_document(value["signer"]))
        else:
            raise CheckpointInvalid(
                'each line of a checkpoint file must have a "checkpoint", "cosignatures" or "signer" field'
            )

    def _check_note(self, note: Note) -> None:
        checkpoint = note.checkpoint
        if checkpoint.origin != self._name:
            raise CheckpointInvalid(f"checkpoint {checkpoint.number} belongs to another log")
        if self.found:
            checkpoint.check_follows(self.found[-1])
        elif checkpoint.number == 1 and checkpoint.previous != FIRST_PREVIOUS:
            raise CheckpointInvalid("the first checkpoint must not refer to a previous checkpoint")
        self.found.append(checkpoint)
        self._signers.check_note(note, self._partition)
        self._cosignatures.add_signer(self._partition, self._signers.key_for_line(note.signatures[0]))

    def _check_cosignatures(self, checkpoint: Checkpoint, lines: Any) -> None:
        if not isinstance(lines, list) or not all(isinstance(line, str) for line in lines):
            raise CheckpointInvalid("cosignatures must be a list of strings")
        for line in lines:
            key = self._signers.key_for_line(line)
            if key.partition == self._partition:
                raise CheckpointInvalid("a partition has cosigned its own checkpoint")
            key.verify_cosignature(checkpoint, line, self._signers.ed25519)
            self._cosignatures.add_cosignature(checkpoint, key)
            self.cosigned.add(checkpoint.number)
