"""One run of the proof: a real attended pool, planted secrets, chaos, and a scan of every place (G3, G5)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from hsm_pool.tools.chaos.checkers.secrets import Scanner
from tests.blindness import control, recording
from tests.blindness.chaos import Chaos, release_firmware
from tests.blindness.planted import Ceremonies, Planted, make_keyholders, plant
from tests.blindness.run_metadata import by_kind, facts, kind_of
from tests.blindness.scans import Scanned, scan_files, scan_memory
from tests.support.process_memory import Unreadable
from tests.support.running_pool import RunningPool

SHORT_VERBS = frozenset({"GetStatus", "Drain", "Resume", "Relinquish", "Restart"})
FULL_VERBS = SHORT_VERBS | {"StageFirmware", "ActivateFirmware", "Heal"}


class NothingProved(Exception):
    """The run did not exercise what its result would claim."""


@dataclass(slots=True)
class Result:
    """What a run has found."""

    scanned: list[Scanned] = field(default_factory=list)
    problems: list[str] = field(default_factory=list)
    """What the controller received that the contract does not allow."""
    verbs: Counter[str] = field(default_factory=Counter)
    secrets: int = 0
    forms: int = 0
    divisions: int = 0
    control_hits: int = 0
    partition: str = ""
    """What was found in the partitions' memory, as a control."""
    tested: dict[str, Any] = field(default_factory=dict)
    """As :func:`tests.blindness.run_metadata.facts`."""
    secrets_by_kind: Counter[str] = field(default_factory=Counter)
    forms_by_kind: Counter[str] = field(default_factory=Counter)

    @property
    def hits(self) -> int:
        """Occurrences of secrets, in all places."""
        return sum(place.hits for place in self.scanned)

    def hits_by_kind(self) -> Counter[str]:
        """Return the hits by kind of secret, in all places."""
        found = sum((place.found for place in self.scanned), Counter())
        return sum((Counter({kind_of(hit): count}) for hit, count in found.items()), Counter())

    def described_hits(self) -> list[str]:
        """Return each secret that was found, with its form and place."""
        return [f"{place.place} {place.moment}: {hit}" for place in self.scanned for hit in place.found]


class Proof:
    """A single-use proof in its own directory, which must not exist yet.

    Args:
        directory: Holds the pool, the recordings and the officers' files.
        say: Reports progress.
        forked: Create a testing pool, whose partitions start as forks.
    """

    def __init__(self, directory: Path, say: Callable[[str], None], *, forked: bool = False) -> None:
        self._forked = forked
        self._directory, self._say = directory, say
        self._result = Result()
        directory.mkdir(mode=0o700)

    def short(self, *, controlled: bool = False) -> Result:
        """Run with commands, a failover, a restart and kills only.

        Args:
            controlled: Run the positive control, too.

        Raises:
            Unreadable: The kernel does not let this user read the controller's memory.
            ControlFailed: The scanner misses a secret that is present.
            NothingProved: The controller did not receive all the responses that the run must exercise.
        """
        return self._run(full=False, controlled=controlled)

    def full(self) -> Result:
        """Also run a patch, a lost disk, ceremonies and an unlock; raises the same as :meth:`short`."""
        return self._run(full=True, controlled=True)

    def _run(self, *, full: bool, controlled: bool) -> Result:
        with recording.recorded(self._directory / "recordings") as recordings:
            pool = RunningPool(self._directory / "pool", options=("--testing",) if self._forked else ())
            try:
                self._say("an attended pool runs; what the controller receives is recorded")
                self._prove(pool, recordings, full=full, controlled=controlled)
            finally:
                pool.down()
        return self._result

    def _prove(self, pool: RunningPool, recordings: Path, *, full: bool, controlled: bool) -> None:
        result, output = self._result, self._directory / "output.txt"
        keyholders = make_keyholders(self._directory / "officers")
        ceremonies = Ceremonies(pool, keyholders, self._directory / "officers")
        planted = plant(pool, keyholders, ceremonies)
        if full:
            planted.secrets |= release_firmware(pool)
        scanner = planted.scanner()
        result.secrets, result.forms = len(scanner.names), len(planted.pieces())
        result.tested = facts(pool)
        if self._forked and not result.tested["partitions_forked"]:
            raise NothingProved("the partitions did not start as forks")
        result.secrets_by_kind = by_kind(scanner.names)
        result.forms_by_kind = by_kind(name for name, _, _ in planted.pieces())
        self._say(f"planted and learned {result.secrets} secrets, looked for in {result.forms} forms")

        def look(moment: str) -> None:
            result.scanned.append(scan_memory(pool, scanner, moment))
            self._say(f"scanned the controller's memory {moment}: {result.scanned[-1].hits} hits")

        look("after the secrets were planted")
        chaos = Chaos(pool, ceremonies, look, self._say, output)
        if full:
            chaos.full()
        else:
            chaos.short()
        recording.collect(pool.directory, recordings)
        result.scanned += scan_files(pool, scanner, recordings, output)
        result.problems = recording.problems(recordings)
        result.verbs = recording.verbs(recordings)
        wanted = FULL_VERBS if full else SHORT_VERBS
        if not wanted <= set(result.verbs):
            raise NothingProved(f"the controller received no reply of {wanted - set(result.verbs)}")
        # Text in an error response can only be detected if some call was rejected.
        if not recording.error_counts(recordings):
            raise NothingProved("the controller received no error")
        result.divisions = scanner.factors.divisions
        self._say(
            f"scanned files, logs and {result.verbs.total()} recorded replies: {result.hits} hits in all"
        )
        if controlled:
            self._control(pool, planted)

    def _control(self, pool: RunningPool, planted: Planted) -> None:
        scanner, result = planted.scanner(), self._result
        result.control_hits = control.control_process(planted, scanner)
        result.control_hits += control.control_file(planted, scanner, self._directory / "control")
        self._say(f"positive control: {result.control_hits} of {2 * result.forms} planted forms found")
        try:
            found = control.partition_memory(pool, Scanner(planted.secrets, planted.mnemonics))
            result.partition = f"{sum(found.values())} occurrences of {len(found)} forms of imported keys"
        except Unreadable as error:
            result.partition = f"not readable: {error}"
        self._say(f"memory of the partitions, where keys belong: {result.partition}")
