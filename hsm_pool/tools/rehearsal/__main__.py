"""Rehearse the loss of a pool: ``python -m hsm_pool.tools.rehearsal [--keys N] [--seed N] [--keep DIR]``."""

from __future__ import annotations

import argparse
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import Any

from hsm_pool.client.pool import Pool
from hsm_pool.limits import KEYS_MAX
from hsm_pool.tools.harness.attended_pool import AttendedPool, Domain
from hsm_pool.tools.harness.scenario import Scenario, run_command
from hsm_pool.tools.rehearsal import keys, roles

_REPORT_SECONDS = 2.0


class Rehearsal(Scenario):
    interruption_message = "stopped, and so are its pools"

    def __init__(self, directory: Path, count: int, seed: int, *, quiet: bool) -> None:
        super().__init__(directory, seed, quiet=quiet)
        self.pools = [AttendedPool(directory / "pool-a"), AttendedPool(directory / "pool-b")]
        self._count = count
        self.seconds: dict[str, float] = {}

    def failure_summary(self) -> dict[str, Any]:
        return {"ok": False, "compared": False, "keys": 0, "mismatches": 0, "seconds": self.seconds}

    @contextmanager
    def step(self, name: str, what: str) -> Iterator[None]:
        """Store the block's duration under the key ``name``, and print it with the description ``what``."""
        began = time.monotonic()
        yield
        self.seconds[name] = round(time.monotonic() - began, 3)
        self.say(f"{what} ({self.seconds[name]:.1f} s)")

    def progress_callback(self, what: str) -> Callable[[int], None]:
        """Return a callback that prints the number of keys processed, at most every two seconds."""
        last = time.monotonic()

        def progress(done: int) -> None:
            nonlocal last
            if time.monotonic() - last > _REPORT_SECONDS:
                last = time.monotonic()
                self.say(f"  {done} of {self._count} keys {what}")

        return progress

    def run(self) -> dict[str, Any]:
        """Fill a pool, back it up, destroy it, restore it into a new pool, and return the summary."""
        lost, recovered = self.pools
        backup = self._directory / "backup"
        try:
            with self.step("first_pool", "pool A runs (attended)"):
                lost.start()
            domain = Domain.with_new_officers(self._directory)
            with self.step("download", "three officers verified their shares (quorum two); A is active"):
                lost.activate(domain)
            with Pool.connect(lost.directory) as pool:
                with self.step(
                    "fill", f"created {self._count} keys of each type, with versions and deletions"
                ):
                    keys.create(pool, self._count, self._seed, self.progress_callback("created"))
                with self.step(
                    "record", "recorded every version; signed or encrypted with every enabled key"
                ):
                    before = keys.record(pool, self.progress_callback("recorded"), use=True)
            what = "created custom roles and role assignments at pool and key scope"
            with self.step("roles", what), Pool.connect(lost.directory, "administrator") as administrator:
                roles.create(administrator)
                roles_before = roles.record(administrator)
            lost.lock()
            with self.step("unlock", "kill -9 of all three partitions; two officers unlocked the pool"):
                lost.unlock(domain)
            with self.step("backup", "created a backup that the caller cannot decrypt"):
                lost.back_up(backup)
            lost.destroy()
        finally:
            lost.stop()
        self.say("pool A is lost: its processes are stopped and its data directories are deleted")
        try:
            with self.step("new_pool", "pool B runs: new, empty, with keys of its own"):
                recovered.start()
            with self.step("recover_domain", "two officers brought A's security domain into B"):
                recovered.upload(domain)
            with self.step("restore", "restored the backup in pool B"):
                recovered.restore(backup)
            what = "compared every key, version, attribute, signature, ciphertext and role"
            with self.step("compare", what), Pool.connect(recovered.directory) as pool:
                wrong = keys.mismatches(before, pool, self.progress_callback("compared"))
                with Pool.connect(recovered.directory, "administrator") as administrator:
                    wrong += roles.mismatches(roles_before, administrator)
        finally:
            recovered.stop()
        parts = ("new_pool", "recover_domain", "restore")
        self.seconds["recovery_total"] = round(sum(self.seconds[part] for part in parts), 3)
        return self.summarize(len(before), len(roles_before), wrong)

    def summarize(self, key_count: int, role_count: int, wrong: list[str]) -> dict[str, Any]:
        """Print and return the verdict on a comparison of that many keys and roles."""
        if key_count != self._count:
            wrong = [f"pool A listed {key_count} of the {self._count} keys that were created", *wrong]
        for text in wrong[:20]:
            self.say(f"MISMATCH: {text}")
        self.say(f"{key_count} keys compared, {len(wrong)} mismatches; {role_count} roles")
        return {
            "ok": not wrong,
            "compared": True,
            "keys": key_count,
            "roles": role_count,
            "mismatches": len(wrong),
            "seconds": self.seconds,
        }


def main() -> int:
    """Run the rehearsal; the last line of the output is one JSON object."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--keys", type=int, default=2000, help="how many keys pool A has (default 2000)")
    parser.add_argument("--json", action="store_true", help="print the last line only")
    parser.add_argument("--seed", type=int, default=None, help="random seed for the mix of keys")
    parser.add_argument("--keep", type=Path, default=None, help="keep all files in this new directory")
    arguments = parser.parse_args()
    if not 1 <= arguments.keys <= KEYS_MAX:
        parser.error(f"--keys must be from 1 to {KEYS_MAX}, got {arguments.keys}")
    return run_command("rehearsal", partial(Rehearsal, count=arguments.keys), arguments)


if __name__ == "__main__":
    sys.exit(main())
